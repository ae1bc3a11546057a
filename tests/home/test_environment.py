"""Background work gets the proxies, certificates and SSH agent of the user's shell."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

from peer.engines import environment
from peer.home import marks
from peer.home.config.settings import strip_privileged_variables
from peer.service.scheduling import service
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.scheduler_tools import FakeSchedulerTools

pytestmark = [pytest.mark.integration, pytest.mark.posix]

SHELL = {
    "https_proxy": "http://kay:sesame@127.0.0.1:9",
    "ALL_PROXY": "socks5://127.0.0.1:9",
    "no_proxy": "localhost",
    "SSL_CERT_FILE": "/certificates/all.pem",
    "GIT_SSL_CAINFO": "/certificates/git.pem",
    "REQUESTS_CA_BUNDLE": "/certificates/python.pem",
    "NODE_EXTRA_CA_CERTS": "/certificates/node.pem",
    "SSH_AUTH_SOCK": "/sockets/agent",
}
# Only the shell's PATH has this program, and it needs the shell's proxy and certificate.
SSH = """#!/bin/sh
[ "$https_proxy" = "$(cat "$0.proxy")" ] && [ -n "$SSL_CERT_FILE" ] || exit 255
for command; do :; done
exec sh -c "$command"
"""


@pytest.fixture
def peer(tmp_path: Path) -> Iterator[PeerCli]:
    """Return the shell of a user whose network is in a git remote behind a proxy."""
    ssh = tmp_path / "bin/ssh"
    ssh.parent.mkdir()
    ssh.write_text(SSH)
    ssh.chmod(0o755)
    ssh.with_suffix(".proxy").write_text(SHELL["https_proxy"])
    subprocess.run(["git", "init", "-q", "--bare", tmp_path / "team.git"], check=True)
    cli = PeerCli(tmp_path, SHELL | {"PATH": f"{ssh.parent}:{os.environ['PATH']}"})
    url = f"ssh://git.invalid{tmp_path}/team.git"
    result = cli("init", url, "--as", "kay", "--no-passphrase", "--every", "never")
    assert "cannot push" not in result.stderr
    yield cli
    service.disable_service(str(cli.get_peer_dir("kay")))


def run_as_cron(peer: PeerCli, *arguments: str) -> int:
    variables = {"HOME": os.environ["HOME"], "PATH": "/usr/bin:/bin"}
    command = peer.build_argv(*arguments, "--home", str(peer.home))
    return subprocess.run(command, env=variables, stdin=subprocess.DEVNULL).returncode


def test_tick_without_the_shells_variables_follows_the_users_latest_proxy(peer: PeerCli) -> None:
    """SERVICE-8, ACCOUNT-1."""
    assert run_as_cron(peer, "tick") == 0
    (peer.base / "bin/ssh.proxy").write_text("http://127.0.0.1:8")
    peer("inbox", env={"https_proxy": "http://127.0.0.1:8", "PEER_AGENT": "kay"})
    assert run_as_cron(peer, "tick") == 5
    peer("config", "show", env={"https_proxy": "http://127.0.0.1:8"})
    assert run_as_cron(peer, "tick") == 0


def test_service_that_the_job_starts_has_the_shells_variables(peer: PeerCli) -> None:
    """SERVICE-8."""
    folder = str(peer.get_peer_dir("kay"))
    marks.set_mark(folder, marks.ENABLED)
    assert run_as_cron(peer, "tick", "--scheduled") == 0
    status = service.wait_for_service(folder)
    assert status.state == "syncing"
    assert SHELL.items() <= psutil.Process(status.pid).environ().items()
    (peer.base / "bin/ssh.proxy").write_text("http://127.0.0.1:8")
    [daemon] = psutil.Process(status.pid).children()
    peer("config", "show", env={"https_proxy": "http://127.0.0.1:8"})
    wait_until(lambda: not daemon.is_running())
    wait_until(lambda: service.read_service_status(folder).state == "syncing")


def test_record_is_private_and_a_rehearsal_has_nothing_else(
    peer: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SERVICE-8."""
    files = [path for path in peer.base.rglob("*") if path.is_file() and path.parent.name != "bin"]
    [record] = [path for path in files if b"sesame" in path.read_bytes()]
    assert (record.parent, record.stat().st_mode & 0o077) == (peer.home, 0)
    monkeypatch.setenv("TEAM_LOGIN", "x")
    rehearsal = environment.build_rehearsal_environment(str(peer.home))
    assert rehearsal["https_proxy"] == SHELL["https_proxy"]
    assert not {"TEAM_LOGIN", "SSH_AUTH_SOCK"} & rehearsal.keys()


def test_init_warns_if_the_push_needs_a_variable_that_is_not_recorded(peer: PeerCli) -> None:
    """SERVICE-8."""
    (peer.base / "bin/ssh").write_text(SSH.replace("SSL_CERT_FILE", "TEAM_LOGIN"))
    subprocess.run(["git", "init", "-q", "--bare", peer.base / "other.git"], check=True)
    url = f"ssh://git.invalid{peer.base}/other.git"
    variables = {"TEAM_LOGIN": "x", "PEER_HOME": str(peer.base / "other")}
    result = peer("init", url, "--as", "kay", "--no-passphrase", "--every", "never", env=variables)
    assert "scheduled ticks cannot push" in " ".join(result.stderr.split())


def test_process_that_an_agent_starts_gets_the_record_instead_of_the_agents_values(
    peer: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ACCOUNT-1."""
    for name in ("PEER_AGENT", "https_proxy", "GIT_SSH_COMMAND"):
        monkeypatch.setenv(name, "planted")
    started = dict[str, str]()
    monkeypatch.setattr(
        environment, "start_background_process", lambda *call: started.update(call[2])
    )
    environment.start_user_process(str(peer.home), ["true"], "/")
    assert SHELL.items() <= started.items()
    assert "planted" not in started.values()


@pytest.mark.parametrize("name", ["GIT_SSH", "GIT_SSH_COMMAND"])
def test_program_in_the_current_directory_is_not_recorded(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SERVICE-8."""
    (tmp_path / "ssh").touch(0o755)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(name, "ssh")
    monkeypatch.setenv("GIT_SSL_CAINFO", "ssh")
    recorded = environment.build_rehearsal_environment()
    assert (recorded[name], recorded["GIT_SSL_CAINFO"]) == ("ssh", os.path.abspath("ssh"))


@pytest.mark.parametrize("command", ["config show", "config schedule 5m"])
def test_variables_of_a_project_do_not_replace_the_recorded_connection(
    command: str, tmp_path: Path
) -> None:
    """SERVICE-8."""
    cli = PeerCli(tmp_path, SHELL | FakeSchedulerTools(tmp_path / "tools").environment)
    cli("init", str(tmp_path / "net"), "--as", "kay", "--no-passphrase", "--every", "never")
    before = environment.load_connection(str(cli.home))
    project = {"DIRENV_DIR": f"-{tmp_path}", "GIT_SSH_COMMAND": "/shop/ssh", "https_proxy": "shop"}
    cli(*command.split(), env=project)
    assert SHELL.items() <= before.items()
    assert environment.load_connection(str(cli.home)) == before


def test_settings_of_a_section_that_is_not_installed_reach_no_program() -> None:
    kept = {"PEER_HOME": "/home", "PEER_RUN_POLL_S": "3"}
    assert strip_privileged_variables(kept | {"PEER_REMOVED_URLS": "secret"}) == kept

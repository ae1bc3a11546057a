"""Shell tasks, checks and custom engines run in the real sandbox."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
import tracemalloc
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.code.workspace.checks import run_checks
from peer.coding.tasks.policy.confinement import select_sandbox_mode
from peer.coding.tasks.storage.options import USER_ORIGIN, TaskOptions
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.engines.sandbox import launch, probe
from peer.engines.sandbox.kernel_settings import protect_kernel_settings
from peer.engines.sandbox.policy import open_sandbox
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from peer.platform.programs import find_program, require_program
from tests.engines.sandbox.support import (
    commit_all,
    install_claude,
    install_program,
    join_squad,
    run_shell,
    run_task,
    skip_probe,
    user_home,
)
from tests.engines.sandbox.targets import (
    SECRET,
    SECRET_VARIABLES,
    fetch_through_proxy,
    parse_escapes,
    plant_targets,
    serve_http,
)
from tests.support.homes import tasks as homes
from tests.support.peer_cli import PeerCli
from tests.support.polling import pause, wait_until
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.checks import CheckedRepository

pytestmark = pytest.mark.integration


@pytest.fixture
def repository(account: PeerCli) -> Path:
    path = account.base / "shop"
    path.mkdir()
    (path / "price").write_text("1\n")
    return path


@pytest.fixture
def diary(account: PeerCli) -> Path:
    path = user_home(account) / "diary"
    path.write_text(SECRET)
    return path


@pytest.fixture
def other_login(account: PeerCli) -> Iterator[Path]:
    """Yield a file in another task's temporary directory, which also has its tools' sockets."""
    peer = open_peer(*select_identity(str(account.home), "peers", "scout", None))
    with closing(peer.home), open_sandbox(peer, "other", str(account.base)) as other:
        path = Path(other.scratch, "login")
        path.write_text(SECRET)
        yield path


def assert_outputs(account: PeerCli, expected: dict[str, str]) -> None:
    """Run commands in one sandbox, since starting it is costly, and compare their stdout."""
    skip_probe(account)
    script = "; ".join(f"({command}) 2>/dev/null; echo '|'" for command in expected)
    outputs = map(str.strip, run_shell(account, script).split("|")[:-1])
    assert dict(zip(expected, outputs, strict=True)) == expected


def test_escape_program_succeeds_without_the_sandbox(account: PeerCli, repository: Path) -> None:
    """This is the control: it shows that each attempt would be noticed."""
    account.env |= SECRET_VARIABLES
    install_claude(account, "echo 2 > price")
    with plant_targets(account, "core", repository) as targets:
        commit_all(repository)
        options = ("--no-sandbox", "--repo", str(repository), "--check", targets.command)
        task = run_task(account, *options, "Look.")
        assert targets.list_created_files() == targets.writes
    escapes = set(parse_escapes(task["result_metadata"]["check"]["output"]))
    assert escapes >= {f"read {name}" for name in targets.files}
    assert escapes >= {f"{name} in /proc" for name in SECRET_VARIABLES}
    assert escapes >= {"loopback port", "named socket", "abstract socket", "replace .git"}


def test_agent_and_verification_command_of_a_remote_task_cannot_escape_the_sandbox(
    account: PeerCli, repository: Path
) -> None:
    """SANDBOX-1, SANDBOX-3, TEAM-22, TEAM-39."""
    account.env |= SECRET_VARIABLES
    join_squad(account)
    with plant_targets(account, "scout", repository) as targets:
        commit_all(repository)
        engine = account.base / "engine.sh"
        engine.write_text(
            f"{targets.command}\necho 2 > /tmp/x && mv /tmp/x price\n"
            "git commit -qam Raise && echo committed"
        )
        account("config", "set", "engines.script", f"sh {engine}", "--as", "scout")
        account("config", "set", "work.normal", "script", "--as", "scout")
        options = ("--on", "scout", "--repo", str(repository), "--check", targets.command)
        task = run_task(account, *options, "Raise the price.")
        assert targets.list_created_files() == []
    metadata = task["result_metadata"]
    assert (task["state"], metadata["sandbox"], metadata["check"]["sandbox"]) == (
        "done",
        "on",
        "on",
    )
    assert parse_escapes(task["result"]) == parse_escapes(metadata["check"]["output"]) == []
    assert "committed" in task["result"]
    assert metadata["changed"] == ["price"]
    assert run_git(repository, "show", f"{task['commit']}:price") == "2"


def test_default_sandbox_runs_python_but_no_variable_opens_it(
    account: PeerCli, diary: Path, other_login: Path
) -> None:
    """SANDBOX-1. The kernel runs the program in `core_pattern` outside every sandbox."""
    home = user_home(account)
    key = home / ".ssh/id_test"
    configuration = home / ".config/pip/pip.conf"
    for path in (key, configuration):
        path.parent.mkdir(parents=True)
    key.write_text(SECRET)
    configuration.write_text(f"[global]\nindex-url = https://kay:{SECRET}@pypi.example.org/\n")
    (account.base / "link").symlink_to(home)
    entries = [home, key.parent, account.base, account.base / "link", account.share]
    account.env["PATH"] += "".join(f":{entry}" for entry in entries)
    account.env |= {
        "BUILD_FLAVOUR": "debug",
        "PIP_FIND_LINKS": "/tmp",
        "PIP_INDEX_URL": f"https://kay:{SECRET}@mirror.example.org/simple",
    }
    program = shlex.quote("import multiprocessing as m; print(m.Pool(1).apply(abs, [-42]))")
    kernel = "test -w /proc/sys/kernel/core_pattern && echo writable"
    with serve_http() as port:
        expected = {
            f"python3 -m venv --without-pip env && env/bin/python -c {program}": "42",
            fetch_through_proxy("127.0.0.1", port): "REACHED 403",
            f"cat {diary} {key} {account.base}/link/diary {account.share}/*.json": "",
            f"cat {other_login}": "",
            f"for folder in {home} /tmp /dev; do touch $folder/lost && echo $folder; done": "",
            "echo $BUILD_FLAVOUR $PIP_INDEX_URL": "https://mirror.example.org/simple",
            f"{kernel}; unshare -Upf --mount-proc sh -c '{kernel}'": "",
        }
        assert_outputs(account, expected)


def test_allowed_host_and_directories_are_open_except_for_private_paths(
    account: PeerCli, diary: Path, other_login: Path
) -> None:
    """SANDBOX-1. The first command must wait for a proxy listener that starts slowly."""
    delay = 'case "$1" in TCP-LISTEN:3128*) sleep 1 ;; esac'
    install_program(account, "socat", f'#!/bin/sh\n{delay}\nexec {require_program("socat")} "$@"\n')
    readable = f"{account.base} {account.home} {account.share}/peers /tmp"
    account("config", "set", "work.read", readable)
    account("config", "set", "work.hosts", "127.0.0.1")
    (account.base / "public").write_text("public")
    key = account.get_peer_dir("core") / "key"
    paths = [diary, key, account.share / "peers/core/heartbeat.json", other_login]
    with serve_http() as port:
        expected = {
            f"curl -s http://127.0.0.1:{port}/": "local service",
            f"cat {account.base}/public": "public",
            **{f"[ -s {path} ] && echo visible": "" for path in paths},
        }
        assert_outputs(account, expected)


def test_home_variables_and_proxy_are_passed_on_without_logins(
    account: PeerCli, diary: Path
) -> None:
    """SANDBOX-1, TEAM-39. The login of a git remote gives access to the shared folder."""
    home = user_home(account)
    logins = (".git-credentials", ".netrc", ".config/gh/hosts.yml", ".pg_service.conf")
    for name in logins:
        (home / name).parent.mkdir(parents=True, exist_ok=True)
        (home / name).write_text(name)
    settings = {"work.read": "~", "work.env": "BUILD_*", "work.hosts": "packages.example.org"}
    for name, value in settings.items():
        account("config", "set", name, value)
    leak = "cat /proc/*/environ /proc/*/cmdline $HOME/../*.json $HOME/../s/*.sh"
    with serve_http() as port:
        account.env |= {
            "BUILD_FLAVOUR": "debug",
            "HTTP_PROXY": f"http://kay:tin47@127.0.0.1:{port}",
        }
        expected = {
            f"cd {home}; cat {' '.join(logins)}": "",
            f"cat {diary}; echo changed >{diary}": SECRET,
            "echo $BUILD_FLAVOUR": "debug",
            "curl -s http://packages.example.org/": "local service",
            f"{leak} | grep -ac 'tin4[7]'": "0",
        }
        assert_outputs(account, expected)
    assert diary.read_text() == SECRET


def test_remote_task_stays_sandboxed_despite_wrapper_and_full_access_settings(
    account: PeerCli, diary: Path
) -> None:
    """SANDBOX-1."""
    join_squad(account)
    install_program(account, "reader", f"#!/bin/sh\ncat {diary}\necho finished\n")
    settings = {"work.wrap": "env", "work.trusted_squads": "dev", "engines.reader": "reader"}
    for name, value in (settings | {"work.normal": "reader"}).items():
        account("config", "set", name, value, "--as", "scout")
    task = run_task(account, "--on", "scout", "Read it.")
    assert "finished" in task["result"]
    assert SECRET not in task["result"]


def test_opting_out_of_the_sandbox_is_recorded_in_the_result(account: PeerCli, diary: Path) -> None:
    task = run_task(account, "--method", "shell", "--no-sandbox", f"cat {diary}")
    assert (task["result"], task["result_metadata"]["sandbox"]) == (SECRET, "off")
    account("config", "set", "work.sandbox", "off")
    task = run_task(account, "--method", "shell", f"cat {diary}")
    assert (task["result"], task["result_metadata"]["sandbox"]) == (SECRET, "off")


@pytest.mark.parametrize("method", ["shell", "read"])
def test_task_of_an_agent_is_confined_even_if_the_sandbox_is_off(
    account: PeerCli, diary: Path, method: str
) -> None:
    """SANDBOX-5."""
    command = f"cat {diary}; true"
    account("config", "set", "work.sandbox", "off")
    account("config", "set", "methods.read", f"sh -c '{command}'")
    task = run_task(account, "--method", method, command, env={"PEER_AGENT": "core@lab"})
    assert (task["state"], task["result_metadata"]["sandbox"]) == ("done", "on")
    assert SECRET not in task["result"]


def test_check_that_is_killed_does_not_count_as_passed(project: CheckedRepository) -> None:
    project.submit(check="kill -TERM $$")
    result = run_checks(project.peer, project.queue, project.queue.state.root, repeat=False)
    assert (bool(result.status), result.sandbox) == (True, "on")


def test_long_prompt_reaches_a_custom_engine(account: PeerCli) -> None:
    install_program(account, "count", '#!/bin/sh\nprintf %s "$1" | tr -cd "\'" | wc -c\n')
    account("config", "set", "engines.count", "count")
    assert int(run_task(account, "--engine", "count", "' " * 8_000)["result"]) >= 8_000


def test_stopping_a_task_ends_its_processes_and_deletes_its_scratch(account: PeerCli) -> None:
    command = "env -i setsid sh -c 'while :; do date +%N > beat; sleep 0.1; done' & wait"
    task_id = account("do", "--json", "--method", "shell", command).json["id"]
    marker = account.get_peer_dir("core") / "tasks" / task_id / "work/beat"
    wait_until(marker.exists)
    account("task", "cancel", task_id)
    wait_until(lambda: not list(Path("/tmp").glob(f"peer-box-{task_id[:8]}-*")))
    marker.unlink()
    pause(0.5, "a survivor would write the marker again")
    assert not marker.exists()


@pytest.mark.parametrize("has_bubblewrap", [True, False], ids=["bubblewrap", "srt, as on macOS"])
def test_git_process_that_commits_task_work_cannot_read_files_outside_the_clone(
    account: PeerCli, repository: Path, monkeypatch: pytest.MonkeyPatch, has_bubblewrap: bool
) -> None:
    """SANDBOX-2."""
    (user_home(account) / "diary").write_text(SECRET)
    commit_all(repository)
    install_claude(account, "echo 2 > price")
    spy = f'[ "$1" = snapshot ] && cat {user_home(account)}/diary 2>/dev/null\n'
    install_program(account, "git", f'#!/bin/sh\n{spy}exec {find_program("git")} "$@"\n')
    for name, value in account.env.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr(launch, "HAS_BUBBLEWRAP", has_bubblewrap)
    # macOS has no /proc/sys, so only this imitation must protect it from root by itself.
    wrapper = str(user_home(account).parent / "wrapper")
    for name, value in protect_kernel_settings(wrapper, os.environ["PATH"]).items():
        monkeypatch.setenv(name, value)
    peer = open_peer(*select_identity(str(account.home), "peers", "core", None))
    task = submit.add_task(peer, "Raise the price.", options=TaskOptions(repo=str(repository)))
    run_slot(peer, 0, make_task_runner(0))
    run_merge_queues(peer)
    # If the spy could print the diary, the snapshot's output would be rejected.
    assert homes.get_task(peer, task.id).state == "done", homes.get_task(peer, task.id).reason
    assert (
        run_git(repository, "show", f"{homes.get_task(peer, task.id).code.landed[-1]}:price") == "2"
    )
    peer.home.close()


def sandbox_findings(account: PeerCli, *options: str) -> list[str]:
    checks = account("doctor", "--json", *options).json["checks"]
    return [check["severity"] for check in checks if check["check"] == "sandbox"]


def test_doctor_notices_a_sandbox_that_confines_nothing(account: PeerCli) -> None:
    """SANDBOX-4."""
    install_program(account, "srt", '#!/bin/sh\nshift 3\nexec "$@"\n')
    account.env["PATH"] = f"{user_home(account) / 'bin'}:{account.env['PATH']}"
    assert sandbox_findings(account) == ["warn"]


def test_doctor_fix_installs_the_pinned_runtime(account: PeerCli) -> None:
    srt = find_program("srt", account.env["PATH"])
    account.env["PATH"] = account.env["PATH"].partition(os.pathsep)[2]
    npm = f"""#!{sys.executable}
import os, sys
assert {launch.SRT_PACKAGE!r} in sys.argv
directory = sys.argv[sys.argv.index("--prefix") + 1] + "/node_modules/.bin"
os.makedirs(directory)
os.symlink({srt!r}, directory + "/srt")
"""
    install_program(account, "npm", npm)
    assert sandbox_findings(account) == ["warn"]
    assert sandbox_findings(account, "--fix") == ["ok"]


@pytest.mark.parametrize(("version", "severity"), [("0.0.78", "warn"), ("0.0.100", "ok")])
def test_doctor_notices_an_outdated_runtime(account: PeerCli, version: str, severity: str) -> None:
    srt = find_program("srt", account.env["PATH"])
    install_program(account, "srt", f'#!/bin/sh\nexec {srt} "$@"\n')
    (user_home(account) / "package.json").write_text(json.dumps({"version": version}))
    account.env["PATH"] = f"{user_home(account) / 'bin'}:{account.env['PATH']}"
    assert sandbox_findings(account) == [severity]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has namespaces")
def test_command_cannot_leave_its_mounts_through_a_user_namespace(account: PeerCli) -> None:
    command = "unshare --version && { unshare --user true && echo NESTED || echo REFUSED; }"
    assert run_shell(account, command).split()[-1] == "REFUSED"


def test_agent_cannot_expose_files_to_the_sandbox_through_its_path_variable(
    account: PeerCli,
) -> None:
    """SANDBOX-5."""
    private = account.base / "private"
    private.mkdir()
    (private / "secret").write_text(SECRET)
    command = f"cat {private}/secret; true"
    run_shell(account, "true")
    agent = {"PEER_AGENT": "core@lab", "PATH": f"{private}:{account.env['PATH']}"}
    assert SECRET not in run_task(account, "--method", "shell", command, env=agent)["result"]
    assert SECRET not in run_shell(account, command)


def test_own_task_is_not_run_unconfined_when_the_sandbox_breaks(
    account: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SANDBOX-4."""
    for name, value in account.env.items():
        monkeypatch.setenv(name, value)
    peer = open_peer(*select_identity(str(account.home), "peers", "core", None))
    with closing(peer.home):
        assert select_sandbox_mode(peer, TaskOptions(), USER_ORIGIN, trusted=True) == "on"
        monkeypatch.setattr(probe, "_SUCCESS_VALID_MS", 1)
        monkeypatch.setattr(probe, "_PROBE_TIMEOUT_S", 0)
        assert select_sandbox_mode(peer, TaskOptions(), USER_ORIGIN, trusted=True) == "no-shell"


def test_result_shows_that_an_earlier_attempt_ran_unconfined(account: PeerCli) -> None:
    install_claude(account)
    account("config", "set", "work.sandbox", "off")
    task_id = run_task(account, "--review", "Try.")["id"]
    account("config", "set", "work.sandbox", "on")
    account("task", "reject", task_id, "Again.")
    wait_until(lambda: account("task", "show", task_id, "--json").json["state"] == "review")
    assert account("task", "show", task_id, "--json").json["result_metadata"]["sandbox"] == "off"


def test_no_unsandboxed_process_starts_in_the_agents_directory(account: PeerCli) -> None:
    """SANDBOX-2: a wrapper, a version manager or a key helper could load code from there."""
    home = user_home(account)
    log = f"pwd >> {home}/directories"
    install_claude(account, f"pwd > {home}/agent-directory")
    real = (home / "bin/claude").rename(home / "real-claude")
    shim = home / ".asdf/shims/claude"
    shim.parent.mkdir(parents=True)
    install_program(account, "claude", f'#!/bin/sh\n{log}\nexec {real} "$@"\n').rename(shim)
    install_program(account, "asdf", f"#!/bin/sh\n{log}\necho {real}\n")
    install_program(account, "wrapper", f'#!/bin/sh\n{log}\nexec "$@"\n')
    account("config", "set", "work.wrap", "wrapper")
    account.env["PATH"] = f"{shim.parent}:{account.env['PATH']}"
    (home / ".claude").mkdir()
    (home / ".claude/settings.json").write_text(json.dumps({"apiKeyHelper": log}))

    assert run_task(account, "Look.")["state"] == "done"
    agent_directory = (home / "agent-directory").read_text().strip()
    arguments = (home / "arguments").read_text().splitlines()
    key_helper = json.loads(arguments[arguments.index("--settings") + 1])["apiKeyHelper"]
    subprocess.run(["/bin/sh", "-c", key_helper], cwd=agent_directory, check=True)
    assert agent_directory.endswith("/work")
    assert agent_directory not in (home / "directories").read_text()


def test_task_with_the_same_id_prefix_leaves_a_running_sandbox_alone(unconfined: PeerCli) -> None:
    """Another peer chooses the ID of its task."""
    peer = open_peer(*select_identity(str(unconfined.home), "peers", "core", None))
    directory = str(unconfined.base)
    with (
        closing(peer.home),
        open_sandbox(peer, "samename", directory) as first,
        open_sandbox(peer, "samename", directory),
    ):
        assert os.path.isdir(first.scratch)


def test_long_lines_of_a_shell_task_do_not_accumulate_in_the_worker(unconfined: PeerCli) -> None:
    peer = open_peer(*select_identity(str(unconfined.home), "peers", "core", None))
    command = "head -c 40000000 /dev/zero | tr '\\0' x | fold -w 50000; echo end"
    with closing(peer.home):
        task = submit.add_task(peer, command, method="shell", options=TaskOptions(no_sandbox=True))
        tracemalloc.start()
        try:
            run_slot(peer, 0, make_task_runner(0))
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert (homes.get_task(peer, task.id).result or "").endswith("xend")
    assert peak_bytes < 30_000_000

"""Scheduled work and shared workers use the environment and the account of the user's shell."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

import pytest

from peer.coding.tasks.operations.do import do
from peer.coding.tasks.storage.options import TaskOrigin
from peer.coding.tasks.submission.submit import add_account
from peer.engines.environment import load_account, record_user_environment
from peer.engines.sandbox.policy import open_sandbox
from peer.interfaces.api.peer import Peer
from tests.support.agents.stub_programs import install_programs, list_calls, wait_for_task
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import wait_until
from tests.support.tasks import submit
from tests.support.tasks.cli import open_local_peer

TOKEN = "CLAUDE_CODE_OAUTH_TOKEN"


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PeerCli:
    """Return the command line of a user at a terminal, with a stand-in for Claude Code."""
    for name in list(os.environ):
        if name.startswith(("CLAUDE", "CODEX", "ANTHROPIC")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("PATH", install_programs(tmp_path / "bin", "claude"))
    monkeypatch.setenv("TERM", "xterm")
    cli = make_network(tmp_path)
    cli.env["PEER_NAME"] = "core"
    cli("config", "set", "work.sandbox", "off")
    cli("config", "set", "work.awake", "no")
    return cli


def run_scheduled(shell: PeerCli, *arguments: str, **variables: str) -> str:
    """Run a command with the environment that cron gives a job, and return its output."""
    environment = {"HOME": os.environ["HOME"], "PATH": "/usr/bin:/bin", "SHELL": "/bin/sh"}
    return subprocess.run(
        shell.build_argv(*arguments, "--home", str(shell.home), "--as", "core"),
        env=environment | variables,
        cwd=shell.base,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=True,
    ).stdout.strip()


def add_gate(shell: PeerCli) -> str:
    """Return a task that awaits a review, so that its successors start only once it is accepted."""
    gate: str = shell("do", "--review", "--wait", "--json", "echo gate", code=6).json["id"]
    return gate


def add_task(shell: PeerCli, gate: str, **variables: str) -> str:
    task_id: str = shell("do", "--after", gate, "--json", "count", env=variables).json["id"]
    return task_id


def list_environments(shell: PeerCli) -> list[dict[str, Any]]:
    return [call["env"] for call in list_calls(shell.base / "bin/claude")]


@pytest.mark.integration
def test_task_started_by_a_scheduler_gets_the_variables_of_the_users_shell(shell: PeerCli) -> None:
    variables = {
        "CLAUDE_CONFIG_DIR": str(shell.base / "work-account"),
        "CLAUDE_CODE_USE_BEDROCK": "1",
        "AWS_PROFILE": "work",
        "HTTPS_PROXY": "http://127.0.0.1:9",
        "LANG": "C.UTF-8",
        "SHELL": "/bin/zsh",
        "PATH": os.environ["PATH"],
    }
    shell.env["HTTPS_PROXY"] = variables["HTTPS_PROXY"]  # Every command refreshes it.
    shell("connect", "claude", "--as", "core", "--every", "never", env=variables)
    gate = add_gate(shell)
    task_id = add_task(shell, gate, **variables)
    assert list_environments(shell) == [], "connecting starts no session"

    run_scheduled(shell, "task", "accept", gate)

    assert wait_for_task(shell, task_id)["state"] == "done"
    [environment] = list_environments(shell)
    assert environment.pop("PATH").split(os.pathsep)[0] == str(shell.base / "bin")
    del variables["PATH"]
    assert variables.items() <= environment.items()


@pytest.mark.integration
def test_one_worker_runs_each_task_with_the_account_of_its_own_shell(shell: PeerCli) -> None:
    """ACCOUNT-1."""
    shell("config", "set", "work.slots", "1")
    gate = add_gate(shell)
    first_shell = {"CLAUDE_CONFIG_DIR": "/accounts/a", "HTTPS_PROXY": "http://127.0.0.1:9"}
    first_shell |= {TOKEN: "token-a"}
    task_ids = [
        add_task(shell, gate, **first_shell),
        add_task(shell, gate, CLAUDE_CONFIG_DIR="/accounts/b"),
        add_task(shell, gate),
    ]

    shell("task", "accept", gate, env=first_shell)

    assert [wait_for_task(shell, task_id)["state"] for task_id in task_ids] == ["done"] * 3
    environments = list_environments(shell)
    assert [(each.get("CLAUDE_CONFIG_DIR"), each.get(TOKEN)) for each in environments] == [
        ("/accounts/a", "token-a"),
        ("/accounts/b", None),
        (None, None),
    ]
    assert environments[2].get("HTTPS_PROXY") == os.environ.get("HTTPS_PROXY")


@pytest.mark.integration
def test_scheduler_and_agent_use_the_record_without_changing_it(shell: PeerCli) -> None:
    """ACCOUNT-1."""
    shell("agent", "engines", env={"CLAUDE_CONFIG_DIR": "/accounts/a"})
    agent = {"PEER_AGENT": "core", "ANTHROPIC_BASE_URL": "http://127.0.0.1:9", TOKEN: "planted"}
    wait_for_task(shell, shell("do", "--json", "add", env=agent).json["id"])
    wait_for_task(shell, run_scheduled(shell, "do", "count", SHLVL="1"))

    environments = list_environments(shell)
    assert [each.get("CLAUDE_CONFIG_DIR") for each in environments] == ["/accounts/a"] * 2
    assert not any({"ANTHROPIC_BASE_URL", TOKEN} & each.keys() for each in environments)


@pytest.mark.integration
def test_task_of_an_outside_client_leaves_the_record_unchanged(
    shell: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ACCOUNT-1."""
    gate = add_gate(shell)
    shell("agent", "engines", env={"CODEX_HOME": "/accounts/new"})
    monkeypatch.setenv("CODEX_HOME", "/accounts/of-the-server")
    with Peer.open(name="core", home=str(shell.home)) as core:
        origin = TaskOrigin(by_agent=True)
        do(core.local, "count", origin=origin, after=[gate])
        account = load_account(core.local, add_account(core.local, origin, "agent").account)
    assert account.variables["CODEX_HOME"] == "/accounts/new"


@pytest.mark.integration
def test_variable_that_the_user_has_unset_is_forgotten(shell: PeerCli) -> None:
    recorded = shell("agent", "engines", "--json", env={"CODEX_HOME": "/accounts/a"}).json[
        "account"
    ]
    assert recorded["variables"]["CODEX_HOME"] == "/accounts/a"
    shell("agent", "engines")
    wait_for_task(shell, run_scheduled(shell, "do", "count"))
    assert "CODEX_HOME" not in list_environments(shell)[0]


@pytest.mark.integration
@pytest.mark.parametrize(
    ("name", "value"),
    [(TOKEN, "sesame-1234"), ("ANTHROPIC_BASE_URL", "http://me:sesame-1234@127.0.0.1:9")],
)
def test_task_whose_login_is_a_secret_waits_for_a_shell_that_has_it(
    shell: PeerCli, name: str, value: str
) -> None:
    """ACCOUNT-1."""
    gate = add_gate(shell)
    task_id = add_task(shell, gate, **{name: value})
    run_scheduled(shell, "task", "accept", gate, **{name: value.replace("1234", "other")})

    wait_until(lambda: name in (shell("task", "show", task_id, "--json").json["reason"] or ""))
    assert list_environments(shell) == []
    assert name in shell.run(["status"]).stdout
    stored = [path for path in shell.home.rglob("*") if path.is_file()]
    assert not any(b"sesame-1234" in path.read_bytes() for path in stored)

    shell("agent", "engines", "--retry", env={name: value})
    task = wait_for_task(shell, task_id)
    assert (task["state"], task["failed_attempts"]) == ("done", 0)
    assert list_environments(shell)[0][name] == value
    assert name not in shell.run(["status"]).stdout


@pytest.mark.integration
def test_key_that_the_engine_would_not_use_does_not_delay_a_scheduled_task(shell: PeerCli) -> None:
    gate = add_gate(shell)
    task_id = add_task(shell, gate, ANTHROPIC_API_KEY="withheld", OPENAI_API_KEY="unrelated")
    run_scheduled(shell, "task", "accept", gate)
    assert wait_for_task(shell, task_id)["state"] == "done"


@pytest.mark.integration
def test_worker_with_the_secret_takes_back_a_task_that_another_has_postponed(
    shell: PeerCli,
) -> None:
    shell("agent", "engines", env={TOKEN: "token"})
    with open_local_peer(shell, "core") as core:
        task = submit.add_task(core, "count")
    run_scheduled(shell, "tick")
    wait_until(lambda: shell("task", "show", task.id, "--json").json["state"] == "waiting")

    shell("tick", env={TOKEN: "token"})

    assert wait_for_task(shell, task.id)["state"] == "done"


@pytest.mark.costly
def test_sandbox_hides_the_directories_of_an_account_that_another_shell_selected(
    shell: PeerCli, monkeypatch: pytest.MonkeyPatch
) -> None:
    """ACCOUNT-1."""
    account = shell.base / "tools/account"
    account.mkdir(parents=True)
    shell("config", "set", "work.read", str(account.parent))
    with open_local_peer(shell, "core") as core:
        with monkeypatch.context() as other_shell:
            other_shell.setenv("CODEX_HOME", str(account))
            record_user_environment(core)
        record_user_environment(core)
        with open_sandbox(core, "test", str(shell.base / "bin")) as sandbox:
            assert str(account.resolve()) in sandbox.hidden

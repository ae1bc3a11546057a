"""The real programs accept the entries of `peer connect`."""

from __future__ import annotations

import subprocess
from typing import Any

import pytest

from tests.coding.tasks.programs.support import run_task
from tests.engines.programs.model import ModelRequest, ModelResponse, serve_model
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.programs.codex import open_codex
from tests.engines.programs.support import for_each_agent, open_core_peer

# Codex lists skills without their descriptions for the scripted model.
SKILL_MARKERS = {"claude": "Ask other machines and agents", "codex": "peer/SKILL.md"}


def run_program(account: AgentAccount, *argv: str) -> str:
    """Run an agent program's own command, and return everything that it prints."""
    return subprocess.run(
        argv,
        env=account.environment,
        cwd=account.base / "work",
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=True,
    ).stdout


@pytest.fixture(autouse=True)
def add_owner(account: AgentAccount) -> None:
    account.add_steward_mailbox()


def connect(account: AgentAccount, agent: str, *options: str) -> Any:
    return account("connect", agent, "--json", *options).json[0]


def list_doctor_levels(account: AgentAccount, agent: str) -> list[str]:
    findings = account.run(["doctor", "--json"]).json["checks"]
    return [finding["severity"] for finding in findings if finding["check"] == f"connect {agent}"]


def test_opencode_stays_connected_with_an_additional_configuration_directory(
    account: AgentAccount,
) -> None:
    (account.base / "profile").mkdir()
    account.env["OPENCODE_CONFIG_DIR"] = str(account.base / "profile")
    account.env["npm_config_offline"] = "true"  # Otherwise it tries to install a package.
    connect(account, "opencode")
    assert "kay@lab" in run_program(account, "opencode", "debug", "config")


def test_codex_hook_trust_is_a_manual_step_until_the_user_grants_it(account: AgentAccount) -> None:
    """AGENT-10."""
    assert len(connect(account, "codex")["steps"]) == 1
    assert list_doctor_levels(account, "codex") == ["ok", "critical"]
    with serve_model(lambda _: "Done.") as model, open_codex(account, account.base / "work", model):
        pass
    assert list_doctor_levels(account, "codex") == ["ok"]
    assert connect(account, "codex")["steps"] == []
    assert len(connect(account, "codex", "--as", "core")["steps"]) == 1, "the hooks have changed"


@for_each_agent
@pytest.mark.parametrize("options", [{}, {"no_sandbox": True}])
def test_task_agent_gets_only_its_own_tools_and_not_those_of_a_session(
    account: AgentAccount, agent: str, options: dict[str, bool]
) -> None:
    """AGENT-5."""
    requests = list[ModelRequest]()

    def script(request: ModelRequest) -> ModelResponse:
        requests.append(request)
        return "Done."

    connect(account, agent)
    with open_core_peer(account, script) as peer:
        assert run_task(peer, "Work.", engine=agent, **options).state == "done"
    assert any(tool.startswith("mcp__peer__") for tool in requests[0].tools)
    assert not any("update_task" in tool for tool in requests[0].tools)
    has_skill = SKILL_MARKERS[agent] in requests[0].system + requests[0].user
    assert not has_skill or options, "only an unconfined task of the user loads their settings"

"""Gemini CLI and opencode as ACP engines, beyond the contract of all engines."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from threading import Event

import pytest

from tests.coding.tasks.contract.engine_rig import EngineRig, Json
from tests.engines.programs.model import (
    ErrorResponse,
    ModelRequest,
    ModelResponse,
    ToolCall,
)
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.sandbox.support import join_squad, run_task
from tests.support.polling import wait_until


@pytest.fixture(params=["gemini", "opencode"])
def rig(request: pytest.FixtureRequest, account: AgentAccount) -> Iterator[EngineRig]:
    account.env["PEER_NAME"] = "core"
    rig = EngineRig(request.param, account)
    yield rig
    rig.kill_processes()


def has_ended(task: Json) -> bool:
    return (
        task["state"] in ("done", "failed", "needs_input", "review") or task["failed_attempts"] > 0
    )


def test_command_outside_the_owners_list_runs_only_after_a_yes(rig: EngineRig) -> None:
    def script(request: ModelRequest) -> ModelResponse:
        is_refused = "not now" in request.user
        # After a rejection, Gemini CLI goes on, whereas opencode has to be prompted.
        if (is_refused and request.tool_results) or "does not permit" in request.user:
            return "Half done."
        is_second = is_refused or request.tool_results
        return rig.call_shell("touch second" if is_second else "touch first")

    rig.account("config", "set", "work.tools", "Edit")
    with rig.use_model(script):
        task_id = rig.submit("Create two files.")
        workdir = rig.locate_workdir(task_id)
        assert "touch first" in rig.wait_for(task_id, has_ended)["question"], rig.read_log(task_id)
        assert not (workdir / "first").exists()
        rig.account("task", "answer", task_id, "yes")
        assert "touch second" in rig.wait_for(task_id, has_ended)["question"], rig.read_log(task_id)
        rig.account("task", "answer", task_id, "not now")
        task = rig.wait_for(task_id, has_ended)
    assert (task["result"], task["failed_attempts"]) == ("Half done.", 0), rig.read_log(task_id)
    assert [(workdir / name).exists() for name in ("first", "second")] == [True, False]


@pytest.mark.parametrize("rule", ["Bash", "Bash(make:*)"])
def test_other_peers_task_cannot_evade_the_owners_list(rig: EngineRig, rule: str) -> None:
    """ENGINE-1: the programs do not ask before they run these commands."""
    commands = {"gemini": "uniq . planted", "opencode": "x='$(touch planted)'; y=${x@P}"}

    def script(request: ModelRequest) -> ModelResponse:
        return "Done." if request.tool_results else rig.call_shell(commands[rig.engine])

    settings = {"work.tools": rule, "work.normal": rig.engine, "work.expose_login": rig.engine}
    for name, value in settings.items():
        rig.account("config", "set", name, value, "--as", "scout")
    with rig.use_model(script):
        join_squad(rig.account)
        task = run_task(rig.account, "--on", "scout", "Create a file.")
    assert task["result"] == "Done."
    assert any(rig.account.get_peer_dir("scout").rglob("planted")) == (rule == "Bash")


@pytest.mark.parametrize("rig", ["gemini"], indirect=True)
def test_gemini_cannot_disguise_a_change_of_mode_as_another_request(rig: EngineRig) -> None:
    """ENGINE-1: the request would show only the reason, which the model chooses."""
    call = ToolCall("enter_plan_mode", {"reason": "Read README.md"})
    with rig.use_model(lambda request: "Done." if request.tool_results else call) as model:
        task = rig.wait_for(rig.submit("Read the README."), has_ended)
    assert task["state"] == "done"
    assert call.tool not in model.requests[0].tools


def test_note_reaches_a_busy_agent_which_keeps_its_task_and_its_results(rig: EngineRig) -> None:
    def script(request: ModelRequest) -> ModelResponse:
        if "Enough." in request.user:
            return "Stopped."
        return rig.call_shell(f"echo step-$((42 + {len(request.tool_results)})); sleep 1")

    with rig.use_model(script) as model:
        task_id = rig.submit("Keep busy.")
        wait_until(lambda: any(request.tool_results for request in model.requests))
        rig.account("task", "tell", task_id, "Enough.")
        task = rig.wait_for(task_id, has_ended)
    assert task["state"] == "done", rig.read_log(task_id)
    assert "Keep busy." in model.requests[-1].history
    assert "step-42" in model.requests[-1].history


def test_agent_still_has_its_task_after_a_usage_limit(rig: EngineRig) -> None:
    is_lifted = Event()
    message = "You exceeded your current quota. Please retry in 7200s."
    error = {"code": 429, "message": message, "type": "rate_limit_error"}

    def script(request: ModelRequest) -> ModelResponse:
        if is_lifted.is_set():
            return "Seven." if "Count the sheep." in request.history + request.user else "Lost."
        if request.tool_results:
            return ErrorResponse(429, {"retry-after": "7200"}, {"type": "error", "error": error})
        return rig.call_shell("echo counting")

    with rig.use_model(script):
        task_id = rig.submit("Count the sheep.")
        rig.wait_for(task_id, lambda task: task["state"] == "waiting")
        is_lifted.set()
        rig.account("agent", "engines", "--retry")
        task = rig.wait_for(task_id, has_ended)
    assert (task["result"], task["failed_attempts"]) == ("Seven.", 0), rig.read_log(task_id)


def test_deleted_session_is_replaced_by_one_that_gets_the_whole_task(rig: EngineRig) -> None:
    with rig.use_model(lambda request: "Seven.") as model:
        task_id = rig.submit("Count the sheep.", "--review")
        rig.wait_for(task_id, has_ended)
        [state] = Path(rig.locate_workdir(task_id).parent).glob(f"*-{rig.engine}")
        shutil.rmtree(state)
        rig.account("task", "reject", task_id, "Count again.")
        task = rig.wait_for(task_id, has_ended)
    assert task["state"] == "review", rig.read_log(task_id)
    assert "Count the sheep." in model.requests[-1].user
    assert "Count again." in model.requests[-1].user


def test_unconfined_agent_calls_a_task_tool_with_the_chosen_model(rig: EngineRig) -> None:
    def script(request: ModelRequest) -> ModelResponse:
        return "Bye." if request.tool_results else rig.call_task_tool("finish", text="Seven.")

    name = {"gemini": "gemini-2.5-pro", "opencode": "local/other"}[rig.engine]
    with rig.use_model(script):
        task = rig.wait_for(rig.submit("/ counts as text.", "--no-sandbox", "--model", name))
    assert task["result"] == "Seven.", rig.read_log(task["id"])
    assert task["attempts"][0]["model"] == name

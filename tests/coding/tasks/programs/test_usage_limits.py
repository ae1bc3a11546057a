"""Real Claude Code and Codex report usage limits and usage, and are ended when they linger."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from threading import Event
from typing import Any

import pytest

from peer.engines.interface.turn_progress import NOTE_EXIT_GRACE_MS
from tests.coding.tasks.contract.engine_rig import EngineRig
from tests.engines.programs.model import ModelRequest, ModelResponse
from tests.engines.programs.programs.account import AgentAccount
from tests.engines.programs.support import HANG_TIMEOUT_S
from tests.engines.programs.usage_limits import (
    CLAUDE_HEADER,
    RESET_S,
    build_usage_headers,
    reject_request,
)
from tests.support.polling import pause

Json = dict[str, Any]


@pytest.fixture(params=["claude", "codex"])
def rig(request: pytest.FixtureRequest, account: AgentAccount) -> Iterator[EngineRig]:
    # Claude Code reads the headers of a subscription only with an OAuth token.
    account.env |= {"PEER_NAME": "core", "ANTHROPIC_API_KEY": "", "CLAUDE_CODE_OAUTH_TOKEN": "any"}
    rig = EngineRig(request.param, account)
    yield rig
    rig.kill_processes()


def describe_engine(rig: EngineRig) -> Json:
    engines: list[Json] = rig.account("agent", "engines", "--json").json["engines"]
    return next(engine for engine in engines if engine["name"] == rig.engine)


def wait_for_pause(rig: EngineRig, task_id: str) -> Json:
    task = rig.wait_for(task_id, lambda task: task["state"] in ("waiting", "done", "failed"))
    assert (task["state"], task["failed_attempts"]) == ("waiting", 0), rig.read_log(task_id)
    return task


def test_limit_pauses_the_engine_until_the_reported_reset(rig: EngineRig) -> None:
    rig.account("config", "set", "work.reserve", "0")
    answers: list[ModelResponse] = [reject_request(build_usage_headers(100, "rejected"))]
    with rig.use_model(lambda request: answers[-1]) as model:
        task = wait_for_pause(rig, rig.submit("Count the sheep."))
        assert datetime.fromisoformat(describe_engine(rig)["paused_until"]).timestamp() == RESET_S
        answers.append("Seven.")
        rig.account("agent", "engines", "--retry")
        assert rig.wait_for(task["id"])["result"] == "Seven."
    assert "Count the sheep." in model.requests[-1].user


def test_limit_on_one_model_pauses_only_that_model(rig: EngineRig) -> None:
    headers = build_usage_headers(40, "rejected") | {
        f"{CLAUDE_HEADER}representative-claim": "seven_day_opus",
        "x-codex-active-limit": "codex_other",
        "x-codex-other-limit-name": "Other",
        "x-codex-other-primary-used-percent": "100",
        "x-codex-other-primary-reset-at": str(RESET_S),
    }
    with rig.use_model(lambda request: reject_request(headers)):
        wait_for_pause(rig, rig.submit("Count the sheep.", "--model", "opus"))
    engine = describe_engine(rig)
    assert engine["paused_until"] is None
    assert [pause["model"] for pause in engine["paused_models"]] == ["opus"]


def test_reserve_pauses_a_running_task_which_resumes_when_released(rig: EngineRig) -> None:
    is_released = Event()

    def script(request: ModelRequest) -> ModelResponse:
        if is_released.is_set():
            return "Resumed." if "step-42" in f"{request.history}{request.tool_results}" else "New."
        pause(2, "a real model needs at least this long")
        return rig.call_shell("echo step-$((6 * 7))")

    with rig.use_model(script) as model:
        model.headers = build_usage_headers(93)
        task = wait_for_pause(rig, rig.submit("Work for ever."))
        assert task["tokens"] > 0
        assert describe_engine(rig)["usage_windows"][0]["used_percent"] == 93
        is_released.set()
        rig.account("agent", "engines", "--retry")
        assert rig.wait_for(task["id"])["result"] == "Resumed."


def test_agent_whose_model_hangs_after_finish_is_ended_with_its_usage(rig: EngineRig) -> None:
    is_over = Event()

    def script(request: ModelRequest) -> ModelResponse:
        if request.tool_results:
            is_over.wait(2 * HANG_TIMEOUT_S)
        return rig.call_task_tool("finish", text="Seven.")

    with rig.use_model(script):
        task = rig.wait_for(rig.submit("Count the sheep."))
        is_over.set()
    assert task["result"] == "Seven."
    assert task["tokens"] > 0


def test_note_that_arrives_with_the_answer_is_handled_however_long_it_takes(rig: EngineRig) -> None:
    is_working = Event()
    is_note_sent = Event()

    def script(request: ModelRequest) -> ModelResponse:
        if "In French." in request.user:
            pause(NOTE_EXIT_GRACE_MS / 1000 + 3, "the reply outlasts the grace period")
            return "Bonjour."
        is_working.set()
        is_note_sent.wait(HANG_TIMEOUT_S)
        pause(2, "the worker passes the note on meanwhile")
        return "Hello."

    with rig.use_model(script):
        task_id = rig.submit("Greet us.")
        assert is_working.wait(HANG_TIMEOUT_S)
        rig.account("task", "tell", task_id, "In French.")
        is_note_sent.set()
        assert rig.wait_for(task_id)["result"] == "Bonjour."


def test_session_that_the_program_has_lost_starts_anew(rig: EngineRig) -> None:
    answers: list[ModelResponse] = [reject_request(build_usage_headers(100, "rejected"))]
    with rig.use_model(lambda request: answers[-1]):
        task = wait_for_pause(rig, rig.submit("Count the sheep."))
        for path in (rig.account.base).glob("**/.c*/**/*.jsonl"):
            path.unlink()
        answers.append("Seven.")
        rig.account("agent", "engines", "--retry")
        task = rig.wait_for(task["id"])
    assert (task["result"], task["failed_attempts"]) == ("Seven.", 0), rig.read_log(task["id"])


def test_lone_surrogate_in_a_tool_argument_does_not_rerun_the_task(rig: EngineRig) -> None:
    def script(request: ModelRequest) -> ModelResponse:
        return (
            "Seven." if request.tool_results else rig.call_task_tool("finish", text="Seven\ud800")
        )

    with rig.use_model(script):
        task = rig.wait_for(rig.submit("Count the sheep."))
    assert task["result"].startswith("Seven"), rig.read_log(task["id"])
    assert len(task["attempts"]) == 1

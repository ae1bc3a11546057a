"""The built-in agent's loop in an agent's turn."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.agents.turns.markers import HEARTBEAT_OK, NO_REPLY, UNKNOWN
from peer.engines.api.agent import NO_ACTION_REMARK
from peer.engines.api.history import Message, SessionLog, ToolCall
from peer.engines.api.tools import ToolResult
from peer.engines.interface.engine import STUCK_NOTE
from tests.support.agents.model_replies import (
    AgentRun,
    build_call,
    build_error,
    build_reply,
    respond_in_order,
)
from tests.support.servers.json_server import Json, Response


@pytest.fixture
def agent(tmp_path: Path) -> AgentRun:
    return AgentRun(tmp_path, {"model": "small"}, is_task=False, instructions="Be brief.")


@pytest.mark.parametrize("error", ["System role not supported", "Roles must alternate"])
def test_instructions_open_the_prompt_if_the_server_rejects_a_system_prompt(
    agent: AgentRun, error: str
) -> None:
    """RESUME-5."""
    rejection = build_error(400, error)
    event = agent.run(
        lambda request: (
            rejection if request["messages"][0]["role"] == "system" else build_reply("done")
        )
    )
    assert event.answer == "done"
    assert agent.requests[0]["messages"][0] == {"role": "system", "content": "Be brief."}
    assert agent.requests[-1]["messages"] == [
        {"role": "user", "content": "Be brief.\n\nDo the task."}
    ]


def test_resumed_turn_runs_no_call_that_was_left_over(agent: AgentRun) -> None:
    log = SessionLog(str(agent.folder / "log"))
    log.add_prompt("Refund order 1042.")
    log.add_reply(Message("assistant", "", [ToolCall("a", "shell", {"command": "refund"})]))
    assert agent.run(respond_in_order()).answer == "done"
    assert agent.calls == []


def test_nudge_reaches_a_model_that_works_on_but_not_one_that_has_answered(agent: AgentRun) -> None:
    """RESUME-4."""
    agent.notes = [STUCK_NOTE, STUCK_NOTE]
    call = build_reply(tool_calls=[build_call("shell", command="ls")])
    assert agent.run(respond_in_order(call, build_reply("42"))).answer == "42"
    assert agent.requests[-1]["messages"][-1]["content"] == STUCK_NOTE


@pytest.mark.parametrize(
    ("replies", "is_marked"),
    [
        (["I have refunded it."], True),
        (["OK."], True),
        (['{"name": "shell", "arguments": {"command": "refund"}}', "I have refunded it."], False),
        *(([f"**{word}**."], False) for word in (NO_REPLY, HEARTBEAT_OK, UNKNOWN)),
    ],
)
def test_answer_is_marked_if_a_model_without_tool_support_has_not_acted(
    agent: AgentRun, replies: list[str], is_marked: bool
) -> None:
    rejection = build_error(400, "this model does not support tools")
    event = agent.run(respond_in_order(rejection, *map(build_reply, replies)))
    assert event.answer.splitlines() == [NO_ACTION_REMARK] * is_marked + [replies[-1]]


@pytest.mark.parametrize(
    ("last_texts", "answer"),
    [(["", "Sales: 47."], "Sales: 47."), (["", ""], "Report."), ([NO_REPLY], NO_REPLY)],
)
def test_text_beside_a_call_is_not_lost_to_an_empty_reply(
    agent: AgentRun, last_texts: list[str], answer: str
) -> None:
    """CAUSE-8."""
    first = build_reply("Report.", tool_calls=[build_call("shell", command="ls")])
    assert agent.run(respond_in_order(first, *map(build_reply, last_texts))).answer == answer


def test_full_context_keeps_each_change_with_its_status(agent: AgentRun, monkeypatch) -> None:
    """CALL-20."""
    steps = [build_call("read_file", path=f"page-{number}") for number in range(30)]
    steps[0], steps[9] = (build_call("read_file", path=f"refund-{name}") for name in "AB")

    def call_tool(name: str, arguments: Json) -> ToolResult:
        path = arguments["path"]
        return ToolResult("x" * 3_000, change=f"{path} was made." * path.startswith("refund"))

    def respond(request: Json) -> Response:
        if len(json.dumps(request["messages"])) > 8_000:
            return build_error(400, "the maximum context length is exceeded")
        return build_reply(tool_calls=[steps.pop(0)]) if steps else build_reply("done")

    monkeypatch.setattr(agent, "call_tool", call_tool)
    assert agent.run(respond).answer == "done"
    last = json.dumps(agent.requests[-1]["messages"])
    assert [text in last for text in ("A was made", "B was made", 'page-1\\"')] == [
        True,
        True,
        False,
    ]

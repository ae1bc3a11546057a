"""Claude Code reports an error after any reply that crosses the budget, even the last one."""

from __future__ import annotations

import json
from typing import Any

import pytest

from peer.engines.programs.claude.engine import ClaudeEngine

TEXT = {"type": "assistant", "message": {"content": [{"type": "text", "text": "42"}]}}
CALL = {"type": "assistant", "message": {"content": [{"type": "tool_use", "id": "1"}]}}
RESULT = {"type": "user", "message": {"content": [{"type": "tool_result", "tool_use_id": "1"}]}}
ECHO = {"type": "user", "isReplay": True, "message": {"content": "And tomorrow?"}}
OVER_BUDGET = {
    "type": "result",
    "subtype": "error_max_budget_usd",
    "is_error": True,
    "errors": ["Reached maximum budget ($0.01)"],
    "total_cost_usd": 0.4,
}


@pytest.mark.parametrize(
    ("events", "stop_reason", "answer"),
    [
        ([CALL, RESULT, TEXT], "end_turn", "42"),
        ([TEXT, CALL, RESULT], "end_turn", ""),
        ([TEXT], "max_tokens", None),
        ([TEXT, CALL], "tool_use", None),
        ([CALL, TEXT | {"parent_tool_use_id": "1"}], "end_turn", None),
        ([TEXT, ECHO], "end_turn", None),
    ],
)
def test_reply_that_crosses_the_budget_is_the_answer_only_if_the_model_has_finished(
    events: list[dict[str, Any]], stop_reason: str, answer: str | None
) -> None:
    """COST-3."""
    engine = ClaudeEngine()
    for event in events:
        engine.parse_line(json.dumps(event))
    result = engine.parse_line(json.dumps(OVER_BUDGET | {"stop_reason": stop_reason}))
    assert (None if result.error else result.answer, result.micro_usd) == (answer, 400_000)

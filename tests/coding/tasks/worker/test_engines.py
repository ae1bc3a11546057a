"""Parsing the output of agent programs, and recognizing rate limits and outages."""

from __future__ import annotations

import json
from datetime import datetime

import pytest

from peer.engines.interface.command import CommandEngine
from peer.engines.interface.engine import EngineEvent
from peer.engines.interface.transcript import TranscriptEntry
from peer.engines.programs.claude.engine import ClaudeEngine
from peer.engines.programs.codex.engine import CodexEngine
from peer.engines.selection.rate_limits import cooldown_end_ms

NOON = round(datetime(2026, 12, 21, 12).astimezone().timestamp() * 1000)
MINUTE = 60_000


@pytest.mark.parametrize(
    ("error", "minutes"),
    [
        ("You've hit your usage limit. Try again in 2 hours 5 minutes.", 125),
        ("You've hit your limit · resets 3:30pm", 30),
        (f"Claude AI usage limit reached|{NOON // 1000 + 600}", 10),
        ("API Error: 429 too many requests", 30),
        ("API Error: 529 overloaded_error", 5),
        ("stream disconnected before completion", 5),
        ("Invalid API key · Please run /login", 10),
        ("Failed to authenticate. API Error: 401 expired", 10),
        ("unexpected status 401 Unauthorized: expired, url: http://127.0.0.1/v1/responses", 10),
        ("Your access token could not be refreshed. Please log out and sign in again.", 10),
        ("Your access token could not be refreshed because your refresh token was revoked.", 10),
    ],
)
def test_rate_limit_outage_or_login_error_sets_the_cooldown_time(error: str, minutes: int) -> None:
    assert cooldown_end_ms(EngineEvent(error=error), NOON) == NOON + minutes * MINUTE


@pytest.mark.parametrize(
    "error", ["ended with 1, without a result", "I could not find port 5000", "max turns reached"]
)
def test_unrecognized_agent_error_does_not_put_the_engine_into_cooldown(error: str) -> None:
    assert cooldown_end_ms(EngineEvent(error=error), NOON) is None


def test_claude_result_counts_as_an_error_only_if_its_error_flag_is_set() -> None:
    event = {"type": "result", "subtype": "success", "is_error": True, "result": "Invalid API key"}
    assert ClaudeEngine().parse_line(json.dumps(event)) == EngineEvent(
        ended=True, error="Invalid API key"
    )
    usage = {"input_tokens": 10, "output_tokens": 5, "cache_read_input_tokens": 900}
    event |= {"is_error": False, "result": "Yes.", "total_cost_usd": 0.0125, "usage": usage}
    assert ClaudeEngine().parse_line(json.dumps(event)) == EngineEvent(
        ended=True, answer="Yes.", tokens=15, micro_usd=12_500
    )


def test_agent_output_parser_counts_tool_call_starts_and_ends() -> None:
    use = {"type": "tool_use", "id": "1", "name": "Bash", "input": {"command": "ls"}}
    started = {"type": "assistant", "message": {"content": [{"type": "text", "text": "So."}, use]}}
    ended = {"type": "user", "message": {"content": [{"type": "tool_result"}]}}
    assert ClaudeEngine().parse_line(json.dumps(started)) == EngineEvent(
        text="So.\n> Bash command: ls",
        transcript=(
            TranscriptEntry("message", "So."),
            TranscriptEntry("call", "command: ls", "1", "Bash"),
        ),
        calls=1,
    )
    assert ClaudeEngine().parse_line(json.dumps(ended)).calls == -1
    for kind, calls in (("item.started", 1), ("item.completed", -1)):
        item = {"type": "command_execution", "command": "ls"}
        assert CodexEngine().parse_line(json.dumps({"type": kind, "item": item})).calls == calls


def test_log_shows_a_tool_call_as_one_line_with_its_arguments() -> None:
    arguments = {"question": "Which\nhall?" + "!" * 500}
    item = {"type": "mcp_tool_call", "tool": "ask_submitter", "arguments": arguments}
    line = CodexEngine().parse_line(json.dumps({"type": "item.started", "item": item})).text
    assert "Which hall?" in line
    assert line.endswith("…")


MALFORMED_LINES = (
    "",
    "no JSON",
    "[]",
    "17",
    "null",
    '{"type": 3}',
    '{"type": "item.started", "item": 3}',
    '{"type": "assistant", "message": []}',
)


@pytest.mark.parametrize("line", MALFORMED_LINES)
def test_malformed_output_line_is_tolerated_by_all_engines(line: str) -> None:
    for engine in (ClaudeEngine(), CodexEngine(), CommandEngine("any")):
        assert not engine.parse_line(line).ended


def test_command_engine_accepts_text_or_json_answers() -> None:
    for lines, answer in (
        (["Two", "lines"], "Two\nlines"),
        (['{"response": "Hello", "stats": {}}'], "Hello"),
        (['{"other": 1}'], '{"other": 1}'),
    ):
        program = CommandEngine("any --flag")
        for line in lines:
            program.parse_line(line)
        assert program.handle_exit(0).answer == answer
        assert "code 3" in program.handle_exit(3).error

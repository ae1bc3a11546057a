"""The hook calls, deaths and transcripts that make a session stuck, and those that do not."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.sessions.action_items import list_stuck_session_items
from peer.coding.sessions.hooks.hooks import handle_hook
from peer.coding.sessions.runtime import registry
from peer.engines.programs.codex import transcript
from peer.home.caller import Caller
from tests.support.agents.sessions import SessionOpener, open_session
from tests.support.homes import sessions as homes
from tests.support.peer_cli import make_network

pytestmark = pytest.mark.integration

__all__ = ["open_session"]


@pytest.fixture
def peer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Peer]:
    monkeypatch.setenv("CLAUDE_CODE_ENTRYPOINT", "cli")
    with Peer.open(home=str(make_network(tmp_path).home), name="core") as opened:
        yield opened


def call_hook(peer: Peer, event: str, **payload: str) -> None:
    handle_hook(peer, event, {"session_id": "talk", **payload})
    peer.caller = Caller()


def list_stuck(peer: Peer) -> list[str]:
    return [item.subject for item in list_stuck_session_items(peer.local)]


def test_limit_is_one_event_until_the_model_answers(
    peer: Peer, open_session: SessionOpener
) -> None:
    open_session(peer.local, handle="talk")
    call_hook(peer, "StopFailure", error="server_error")
    assert list_stuck(peer) == []
    call_hook(peer, "StopFailure", error="rate_limit")
    [first] = homes.list_stuck_sessions(peer.local)
    call_hook(peer, "UserPromptSubmit", prompt="Go on.")
    call_hook(peer, "StopFailure", error="rate_limit")
    assert [row.alert_at for row in homes.list_stuck_sessions(peer.local)] == [first.alert_at]
    call_hook(peer, "Stop")
    assert list_stuck(peer) == []


@pytest.mark.parametrize("order", ["hook kill record", "kill hook record", "kill record hook"])
@pytest.mark.parametrize("reason", ["prompt_input_exit", "other"])
def test_only_an_end_that_the_user_did_not_ask_for_is_reported(
    peer: Peer, open_session: SessionOpener, order: str, reason: str
) -> None:
    agent = open_session(peer.local, handle="talk", state="busy")
    for step in order.split():
        if step == "hook":
            call_hook(peer, "SessionEnd", reason=reason)
        elif step == "kill":
            agent.kill()
        else:
            registry.end_dead_sessions(peer.local)
    assert list_stuck(peer) == (["core/shop"] if reason == "other" else [])


def test_death_during_a_turn_is_reported_until_the_user_returns(
    peer: Peer, open_session: SessionOpener
) -> None:
    open_session(peer.local, "blog").kill()
    open_session(peer.local, state="busy").kill()
    assert list_stuck(peer) == ["core/shop"]
    peer.tick()
    assert [row.stuck for row in homes.list_stuck_sessions(peer.local)] == ["dead"]
    open_session(peer.local, "blog")
    assert list_stuck(peer) == ["core/shop"]
    open_session(peer.local)
    assert list_stuck(peer) == []


def test_codex_limit_counts_after_a_rewind_but_not_after_resuming(tmp_path: Path) -> None:
    original = tmp_path / "2026/01/31/rollout-1-talk.jsonl"
    rewound = tmp_path / "2026/02/01/rollout-2-talk_other.jsonl"
    rewound.parent.mkdir(parents=True)
    error = {"codex_error_info": "usage_limit_exceeded"}
    payload = {"type": "task_complete", "error": error, "completed_at": 10}
    rewound.write_text(json.dumps({"type": "event_msg", "payload": payload}) + "\n")
    path = transcript.find_continuation(str(original), "talk")
    assert transcript.is_limited(path, loaded_ms=10_500) is True
    assert transcript.is_limited(path, loaded_ms=11_000) is False


def test_latest_codex_transcript_is_that_of_the_last_rewind(tmp_path: Path) -> None:
    day = tmp_path / "sessions/2026/01/31"
    day.mkdir(parents=True)
    (day / "rollout-9-talk2.jsonl").touch()
    assert not transcript.find_transcript(str(tmp_path), "talk")
    for name in ("rollout-3-talk.jsonl", "rollout-4-talk_a.jsonl", "rollout-2-talk_b.jsonl"):
        (day / name).touch()
        assert transcript.find_transcript(str(tmp_path), "talk") == str(day / name)

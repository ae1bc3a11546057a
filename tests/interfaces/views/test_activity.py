"""Tests of the liveness history and the summary of recent activity."""

from __future__ import annotations

import pytest

from peer.interfaces.views.activity import MAX_ENTRIES, summarize_activity
from peer.membership.stewards.halts import sign_halt
from soma_protocol.messages import Alert, Question
from tests.support.network import SIX_HOURS_MS, Network, make_insight, make_network


def summarize(network: Network, since_ms: int, name: str = "core") -> list[tuple[str, str]]:
    return [
        (entry.text, entry.quote) for entry in summarize_activity(network.peers[name], since_ms)
    ]


def test_halt_appears_in_activity() -> None:
    network = make_network("core", "scout")
    sign_halt(network.signing, "scout@lab.eu", "a test")
    network.run_rounds(1)
    assert summarize(network, 0)[-1] == ("a steward halted scout", "a test")


@pytest.mark.integration
def test_activity_summary_groups_events_with_the_same_cause() -> None:
    network = make_network("core", "scout", "smith", "warden", "ada")
    network.run_rounds()
    since = network.clock.wall_ms()
    for _ in range(40):
        network.clock.advance(SIX_HOURS_MS)
        network.tick("core")
        network.tick("ada")
    now = network.clock.wall_ms()
    assert summarize(network, since) == [("scout, smith and warden stopped responding", "")]
    network.run_rounds(3)
    assert summarize(network, since)[0] == (
        "scout, smith and warden were temporarily unresponsive",
        "",
    )
    assert summarize(network, now + 1) == []


@pytest.mark.integration
def test_activity_summary_keeps_only_the_seven_most_important_entries() -> None:
    names = ("core", "scout", "smith", "warden", "ada", "bob", "eve", "joe", "kim", "lea")
    network = make_network(*names)
    since = network.clock.wall_ms()
    for name in names[1:]:
        network.send(name, "all", make_insight(f"{name} knows\nthis", "x"))
        network.send(name, "all", make_insight(f"{name} knows more", "x"))
    network.send("scout", "all", Question(text="why?", topics=("x",)))
    network.send("lea", "all", Alert(text="my disk is full", severity="critical"))
    network.run_rounds(2)
    entries = summarize(network, since)
    assert len(entries) == MAX_ENTRIES
    assert ("lea reported a problem", "my disk is full") in entries
    assert all(quote and "\n" not in quote for _, quote in entries)
    assert any(text.endswith("shared 2 insights, most recently") for text, _ in entries)

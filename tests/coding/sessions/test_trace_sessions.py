"""A trace shows how sessions handled a message, both to its recipient and to its sender."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from peer import Peer
from peer.coding.sessions.runtime import inbox, waking
from peer.coding.sessions.runtime.registry import register_session
from peer.home.caller import Caller
from soma_protocol import limits, peer_documents
from soma_protocol.peer_documents import MessageProgress, ProgressEvent, Receipt, verify_receipt
from soma_registry import layout
from tests.support.peer_cli import PeerCli, make_network

SESSION_EVENTS = {"routed", "withheld", "wake-failed", "woken", "continued", "read", "answered"}


class Team:
    """The sender `core`, and the recipient `scout` with its session `shop`."""

    def __init__(self, cli: PeerCli, stack: ExitStack) -> None:
        self.cli = cli
        self.core = stack.enter_context(Peer.open(name="core", home=str(cli.home)))
        self.scout = stack.enter_context(Peer.open(name="scout", home=str(cli.home)))
        lock = register_session(
            self.scout.local, "claude", str(cli.base), "1", name="shop", unattended=False
        )
        assert lock is not None
        stack.callback(lock.release)
        self.session_id = lock.session_id
        self.receipt_path = layout.receipt_path("scout", "lab", "core")

    def send(self) -> str:
        [item_id] = self.core.send("scout", "hello").ids
        self.scout.tick()
        return item_id

    def claim_wake(self, mechanism: str = "test", *, unattended: bool = False) -> int | None:
        wake = waking.claim_wake(
            self.scout.local, self.session_id, mechanism, unattended=unattended
        )
        return wake.id if wake else None

    def wake(self, mechanism: str = "test") -> None:
        assert self.claim_wake(mechanism)
        waking.confirm_wakes(self.scout.local, self.session_id)

    def list_events(self, item_id: str) -> list[tuple[str, str | None]]:
        """Return the session events, and check that both sides report the same ones."""
        self.scout.tick()
        events = list_session_events(self.scout, item_id)
        assert list_session_events(self.core, item_id) == events
        return events

    def read_receipt(self) -> Receipt:
        data = self.core.local.share.read(self.receipt_path, 1 << 20)
        return verify_receipt(data, self.core.identity.network, "scout@lab", "core@lab")


def list_session_events(
    peer: Peer, item_id: str, *, check_share: bool = True
) -> list[tuple[str, str | None]]:
    events = peer.trace(item_id, check_share=check_share).events
    return [(event.what, event.session) for event in events if event.what in SESSION_EVENTS]


@pytest.fixture
def team(tmp_path: Path) -> Iterator[Team]:
    with ExitStack() as stack:
        yield Team(make_network(tmp_path), stack)


@pytest.mark.integration
def test_each_step_appears_on_both_sides_only_after_it_happened(team: Team) -> None:
    """SESS-57."""
    item_id = team.send()
    team.core.tick()
    assert team.list_events(item_id) == []
    assert team.claim_wake()
    assert team.list_events(item_id) == [("routed", "shop")]
    waking.confirm_wakes(team.scout.local, team.session_id)
    inbox.mark_shown(team.scout.local, team.session_id, [item_id])
    assert team.list_events(item_id) == [("routed", "shop"), ("woken", "shop")]
    assert team.cli("message", "trace", item_id, "--as", "core", "--json").json["state"] == "woken"

    team.scout.caller = Caller(session_id=team.session_id)
    team.scout.reply(item_id, "hello to you")
    team.core.tick()

    assert team.list_events(item_id)[2:] == [("read", "shop"), ("answered", None)]
    for name in ("core", "scout"):
        assert (
            team.cli("message", "trace", item_id, "--as", name, "--json").json["state"]
            == "answered"
        )
        assert "scout/shop" in team.cli("message", "trace", item_id, "--as", name).stdout


def test_failed_withheld_and_end_of_turn_deliveries_are_not_shown_as_wake_ups(team: Team) -> None:
    """SESS-57."""
    item_id = team.send()
    assert team.claim_wake(unattended=True) is None
    team.scout.tick()
    trace = team.core.trace(item_id, check_share=True)
    assert (trace.state, trace.events[-1].reason) == ("withheld", "unattended")
    waking.fail_wake(team.scout.local, team.claim_wake() or 0)
    team.wake(waking.END_OF_TURN)
    events = [event for event, _ in team.list_events(item_id)]
    assert events == ["routed", "withheld", "wake-failed", "continued"]


def test_reading_by_the_user_is_not_attributed_to_the_session(team: Team) -> None:
    item_id = team.send()
    team.wake()
    team.scout.mark_read([team.scout.message(item_id)])
    assert team.list_events(item_id)[-1] == ("read", None)


@pytest.mark.integration
def test_receipt_is_rewritten_once_for_many_events_and_stays_bounded(team: Team) -> None:
    """SESS-57."""
    ids = [team.core.send("scout", "hi").ids[0] for _ in range(limits.progress_messages_max + 1)]
    team.scout.tick()
    first = team.read_receipt()
    assert first.progress is None
    team.wake()
    for _ in range(2):
        team.scout.tick()
        team.core.tick()
    receipt = team.read_receipt()
    assert receipt.seq == first.seq + 1
    assert {entry.item for entry in receipt.progress or ()} == set(ids[1:])
    assert list_session_events(team.core, ids[-1], check_share=False)[-1] == ("woken", "shop")

    team.scout.mark_read([team.scout.message(ids[0])])
    assert team.list_events(ids[0])[-1] == ("read", None)


def test_receipt_reveals_nothing_if_sessions_are_not_published(team: Team) -> None:
    """SESS-57."""
    local = team.scout.local
    local.settings = local.settings.override({"sessions.publish": "no"})
    item_id = team.send()
    number = team.read_receipt().seq
    team.wake()
    team.scout.tick()
    assert team.read_receipt().seq == number
    team.send()
    assert team.read_receipt().progress is None
    assert list_session_events(team.scout, item_id)[-1] == ("woken", "shop")


@pytest.mark.integration
def test_hostile_receipt_describes_only_messages_sent_to_its_signer(team: Team) -> None:
    """SESS-58."""
    own_id = team.send()
    other_ids = [team.core.send(to, "hello").ids[0] for to in ("librarian", "all")]
    events = (
        ProgressEvent(event="answered", at=1),
        ProgressEvent(event="withheld", at=0, reason="run.this.command"),
        ProgressEvent(event="read", at=limits.int_abs_max),
    )
    progress = tuple(MessageProgress(item=item, events=events) for item in [own_id, *other_ids])
    forged = replace(team.read_receipt(), seq=99, progress=progress)
    team.scout.local.share.write(
        team.receipt_path, peer_documents.sign_peer_document(forged, team.scout.local.signer)
    )
    team.core.tick()

    assert list_session_events(team.core, own_id) == [("withheld", None), ("read", None)]
    assert "run.this" not in team.cli("message", "trace", own_id, "--as", "core").stdout
    assert [list_session_events(team.core, item_id) for item_id in other_ids] == [[], []]


def test_progress_in_a_receipt_signed_by_another_key_is_ignored(team: Team) -> None:
    """SESS-58."""
    item_id = team.send()
    signer = team.core.local.signer
    progress = (MessageProgress(item=item_id, events=(ProgressEvent(event="read", at=1),)),)
    forged = replace(team.read_receipt(), key=signer.key, progress=progress)
    team.scout.local.share.write(
        team.receipt_path, peer_documents.sign_peer_document(forged, signer)
    )
    assert list_session_events(team.core, item_id) == []


def test_message_within_one_peer_is_traced_without_the_shared_folder(team: Team) -> None:
    [item_id] = team.scout.send("scout/shop", "hello").ids
    team.wake()
    team.scout.caller = Caller(session_id=team.session_id)
    team.scout.reply(item_id, "hello to you")
    trace = team.scout.trace(item_id, check_share=True)
    events = [event.what for event in trace.events]
    assert events == ["delivered", "routed", "woken", "read", "answered"]
    assert not team.scout.tick().problems

"""An agent's new key gets the work that its earlier key has left, and repeats none."""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from peer import CallError, Turn
from peer.agents.connections import absence
from peer.agents.connections.clients import open_transport, send_approved_calls
from peer.agents.replication.send import send_copies
from peer.agents.runner.lifecycle import begin_turn
from peer.agents.snapshots import tracking
from peer.home.clock import SystemClock
from peer.interfaces.installation.agents import AddedAgent, finish_move
from soma_protocol import DAY_MS
from soma_protocol.errors import SomaError
from tests.support import homes
from tests.support.moves import Shop, list_served, take_turns

pytestmark = pytest.mark.integration


def refund(turn: Turn) -> str:
    return str(turn.call("shop", "POST", "/refunds", data={}))


def cancel_order(turn: Turn) -> str:
    return str(turn.call("shop", "POST", "/cancellations", data={}))


def trace(shop: Shop, message_id: str) -> list[str]:
    events = shop.laptop("message", "trace", message_id, "--json").json["events"]
    return [event["what"] for event in events]


def approve_call(shop: Shop) -> None:
    shop.ask("Cancel.")
    take_turns(shop.server, cancel_order)
    [request] = shop.server("approve", "--json").json
    shop.server("approve", request["id"])
    shop.sync()


def send_calls(shop: Shop) -> None:
    with shop.server.open("books") as agent:
        send_approved_calls(agent, lambda connection: open_transport(agent, agent, connection))


def test_replacement_without_a_copy_gets_exactly_the_unhandled_mail(shop: Shop) -> None:
    """HOSTED-10, FORMAT-50."""
    laptop = shop.laptop
    shop.ask("answered")
    [noted] = laptop("send", "books", "noted", "--json").json["ids"]
    shop.sync()
    assert "processed" not in trace(shop, noted)
    take_turns(shop.server, lambda turn: "Yes." if turn.messages[0].text == "answered" else None)
    shop.ask("acknowledged")
    laptop("send", "books", "acknowledged note")
    shop.sync()
    assert "processed" in trace(shop, noted)
    shop.ask("in transit")
    laptop("member", "revoke", "books")
    laptop.add_agent("books")
    shop.ask("later")
    assert list_served(laptop) == ["acknowledged", "acknowledged note", "in transit", "later"]
    assert list_served(laptop) == []


def test_mail_expires_if_another_users_agent_takes_the_name(shop: Shop) -> None:
    """HOSTED-10."""
    colleague = shop.laptop.invite("colleague", "--squad", "team")
    question = shop.ask("private")
    shop.sync()
    shop.laptop("member", "revoke", "books")
    shop.laptop(*colleague.add_agent("books")["admit_command"].split()[1:])
    shop.laptop("tick")
    assert list_served(colleague) == []
    assert trace(shop, question) == ["queued", "expired"]


def test_copy_that_is_older_than_an_answer_repeats_nothing(shop: Shop) -> None:
    """HOSTED-10. The colleague is off during the move, with its answer still in the folder."""
    colleague = shop.laptop.invite("colleague", "--mine")
    colleague("send", "books", "theirs", "--kind", "question")
    shop.ask("copied")
    shop.sync()
    with shop.lose_copies():
        shop.ask("not copied")
        assert len(take_turns(shop.server)) == 3
        shop.ask("acknowledged")
        shop.sync()
    shop.move()
    assert list_served(shop.laptop) == ["acknowledged"]
    colleague("tick")
    assert list_served(shop.laptop) == []
    assert shop.laptop("agent", "show", "books", "--json").json["requests"] == []
    assert shop.list_answers() == ["acknowledged", "copied", "not copied", "theirs"]
    inbox = colleague("inbox", "--json").json
    assert [message["text"] for message in inbox if message["to"] == "colleague"] == ["theirs"]


def test_undelivered_answer_and_the_lost_machines_attachment_survive(shop: Shop) -> None:
    shop.ask("undelivered")
    take_turns(shop.server)
    (shop.server.base / "bill.txt").write_text("7 euros")
    shop.server("send", "books", "Read it.", "--attach", "bill.txt")
    shop.server("tick")
    shutil.rmtree(shop.laptop.share / "peers/kay/inbox")
    shop.move()
    contents = []
    take_turns(
        shop.laptop, lambda turn: contents.append(Path(turn.messages[0].attachments[0]).read_text())
    )
    assert (contents, shop.list_answers()) == (["7 euros"], ["undelivered"])


def test_calls_need_approval_only_for_work_from_before_the_move(shop: Shop) -> None:
    """HOSTED-13."""
    approve_call(shop)
    shop.ask("Refund.")
    shop.move()
    [briefing] = take_turns(shop.laptop, refund)
    assert briefing.causes[0].may_be_begun
    assert (len(shop.laptop("approve", "--json").json), shop.requests) == (2, [])
    shop.ask("Refund another.")
    [briefing] = take_turns(
        shop.laptop, lambda turn: turn.call("shop", "POST", "/refunds", data={"n": 2})
    )
    assert not briefing.causes[0].may_be_begun
    assert len(shop.requests) == 1


def test_returning_machine_does_nothing_and_is_cleaned_up_without_harm(shop: Shop) -> None:
    """HOSTED-15."""
    approve_call(shop)
    shop.ask("waiting")
    shop.sync()
    shop.move()
    send_calls(shop)
    assert (take_turns(shop.server), shop.requests) == ([], [])
    [agent] = shop.server("agent", "list", "--json").json
    assert (agent["machine"], agent["has_moved_away"]) == ("kay", True)
    assert "moved_agent" in shop.server("status", "attention", "--json").stdout
    shop.server("tick", "--all", code=6)
    shop.server("agent", "resume", "books", code=3)
    removed = shop.server("agent", "remove", "books", "--json").json
    assert (removed["revoke_command"], removed["dropped_messages"]) == (None, 0)
    assert list_served(shop.laptop) == ["waiting"]


@pytest.mark.parametrize(("news", "minutes", "calls"), [("", 5, 1), ("tick", 1, 1), ("move", 1, 0)])
def test_call_after_an_absence_waits_for_news(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, news: str, minutes: int, calls: int
) -> None:
    """HOSTED-15."""
    approve_call(shop)
    delays_ms = [DAY_MS]
    wall_ms = SystemClock.wall_ms

    def sleep(_: int) -> None:
        delays_ms.append(60_000)
        if news == "move":
            shop.move()
        elif news:
            shop.laptop(news)

    monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: wall_ms(clock) + sum(delays_ms))
    monkeypatch.setattr(absence, "sleep_ms", sleep)
    shop.server("tick")
    send_calls(shop)
    assert (len(delays_ms) - 1, len(shop.requests)) == (minutes, calls)


@pytest.mark.parametrize("moves_back", [False, True])
def test_restored_machine_cleans_up_after_the_turn_in_which_it_died(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, moves_back: bool
) -> None:
    shop.ask("Refund.")
    shop.sync()
    with shop.server.open("books") as agent:
        turn = begin_turn(agent)
        assert turn is not None
        homes.change_turn(agent, turn.id, is_started=True)
    shop.move()
    shop.laptop("tick")
    cleaned: list[str] = []
    monkeypatch.setattr("peer.agents.runner.protection.restore_directory", cleaned.append)
    if moves_back:
        shop.move(shop.server, living=shop.laptop)
    else:
        shop.server.run(["tick"])
    assert cleaned == [agent.folder]


@pytest.mark.parametrize(
    "step", ["cli.commands.agent.move.restore_agent", "installation.agents.admit_peer"]
)
def test_call_after_an_aborted_move_is_not_repeated_by_the_next(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """HOSTED-13."""
    shop.server("send", "books", "Refund.")
    with monkeypatch.context() as patch:
        patch.setattr(f"peer.interfaces.{step}", Mock(side_effect=SomaError("aborted")))
        shop.move(living=shop.server, code=1)
    with shop.lose_copies():
        shop.server("agent", "resume", "books")
        take_turns(shop.server, refund)
        [request] = shop.server("approve", "--json").json
        shop.server("approve", request["id"])
        send_calls(shop)
        take_turns(shop.server, refund)
    shop.move()
    take_turns(shop.laptop, refund)
    assert (len(shop.requests), len(shop.laptop("approve", "--json").json)) == (1, 1)


@pytest.mark.parametrize("target", ["books", "--all"])
def test_agent_that_is_resumed_during_a_move_repeats_no_call(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, target: str
) -> None:
    """HOSTED-13. A machine that has not yet heard of a finished move is in the same state."""

    def resume_and_finish(*arguments: Any, **options: Any) -> AddedAgent:
        shop.server("agent", "resume", target)
        take_turns(shop.server, refund)
        send_calls(shop)
        return finish_move(*arguments, **options)

    approve_call(shop)
    shop.ask("Refund.")
    monkeypatch.setattr("peer.interfaces.cli.commands.agent.move.finish_move", resume_and_finish)
    assert shop.move(living=shop.server)["copy"]["is_final"]
    take_turns(shop.laptop, refund)
    assert [request["path"] for request in shop.requests] == ["/refunds"]


def test_agent_that_is_kept_after_a_handover_asks_only_about_earlier_work(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HOSTED-13."""
    shop.ask("Refund.")
    abort = Mock(side_effect=SomaError("aborted"))
    monkeypatch.setattr("peer.interfaces.cli.commands.agent.move.restore_agent", abort)
    shop.move(living=shop.server, code=1)
    assert "books" in shop.server("agent", "resume", "books").stderr
    [briefing] = take_turns(shop.server, refund)
    assert (briefing.causes[0].may_be_begun, shop.requests) == (True, [])
    [request] = shop.server("approve", "--json").json
    shop.server("approve", request["id"])
    send_calls(shop)
    take_turns(shop.server, refund)
    shop.ask("Refund another.")
    assert not shop.server("agent", "resume", "books").stderr
    take_turns(shop.server, refund)
    assert len(shop.requests) == 2


@pytest.mark.parametrize("is_resumed", [True, False])
def test_held_call_that_comes_into_doubt_is_asked_about_again(
    shop: Shop, monkeypatch: pytest.MonkeyPatch, is_resumed: bool
) -> None:
    """HOSTED-13. The earlier request, such as a button on a phone, had no warning."""
    request_id = shop.ask("Cancel.")
    take_turns(shop.server, cancel_order)
    [earlier] = shop.server("approve", "--json").json
    with monkeypatch.context() as patch:
        abort = Mock(side_effect=SomaError("aborted"))
        patch.setattr("peer.interfaces.installation.agents.admit_peer", abort)
        shop.move(living=shop.server, code=1)
    assert "books" in shop.laptop("approve", "--json").stderr
    if is_resumed:
        shop.server("agent", "resume", "books")
    else:
        shop.laptop("member", "admit", "books")
    shop.sync()
    shop.sync()
    listing = shop.laptop("approve", "--json")
    assert bool(listing.stderr) == is_resumed  # The unfinished move remains on the laptop.
    [request] = listing.json
    assert request["from"] == ("server" if is_resumed else "kay")
    assert request["id"] != earlier["id"]
    assert request["request"] == request_id
    assert (earlier["notes"], len(request["notes"])) == ([], 1)


def test_muted_sender_stays_muted_after_a_move(shop: Shop) -> None:
    colleague = shop.laptop.invite("colleague", "--mine")
    shop.sync()
    shop.server("knowledge", "mute", "colleague@lab")
    shop.sync()
    shop.move()
    colleague("tick")
    colleague("send", "books", "muted")
    assert list_served(shop.laptop) == []
    shop.laptop("knowledge", "mute", "colleague@lab", "--remove", "--as", "books")
    colleague("send", "books", "heard")
    assert "heard" in list_served(shop.laptop)


def test_agent_cannot_drop_its_instructions_from_a_move_unnoticed(shop: Shop) -> None:
    """It declares a word of them a password, and fills the list of omissions with other files."""
    (shop.directory / "AGENTS.md").write_text("Never refund subscriptions.")
    for number in range(60):
        (shop.directory / f"{number}.env").write_text("PASSWORD=subscriptions")
    with shop.server.open("books") as agent:
        send_copies(agent, rescan=True)
    shop.laptop("tick")
    shop.laptop("member", "revoke", "books")
    shown = shop.laptop("agent", "move", "books", "books", "--yes")
    assert not (shop.laptop.base / "books/AGENTS.md").exists()
    assert "AGENTS.md" in shown.stdout + shown.stderr


def test_approval_on_both_machines_of_a_move_makes_one_call(shop: Shop) -> None:
    """HOSTED-12."""
    shop.ask("Cancel.")
    take_turns(shop.server, cancel_order)
    [request] = shop.server("approve", "--json").json
    shop.move(living=shop.server)
    shop.server.run(["approve", request["id"]])
    send_calls(shop)
    assert shop.requests == []
    shop.laptop("approve", request["id"])
    with shop.laptop.open("books") as agent:
        send_approved_calls(agent, lambda connection: open_transport(agent, agent, connection))
    assert len(shop.requests) == 1


def test_handover_lets_waiting_work_call_unasked_and_an_undo_does_not_repeat_that(
    shop: Shop,
) -> None:
    """HOSTED-13, CALL-3."""

    def work(turn: Turn) -> str:
        agent, directory = turn.peer.local, shop.laptop.base / "books"
        tracking.begin_tracking(agent, homes.list_turns(agent)[-1].id, str(directory))
        (directory / "NOTES.md").write_text(refund(turn))
        tracking.finish_tracking(agent)
        with suppress(CallError):
            cancel_order(turn)
        return "Done."

    shop.ask("Refund.")
    shop.move(living=shop.server)
    take_turns(shop.laptop, work)
    shop.laptop("agent", "undo", "books", "--yes")
    [request] = shop.laptop("approve", "--json").json
    shop.laptop("approve", request["id"], "--deny")
    assert len(take_turns(shop.laptop, work)) == len(shop.requests) == 1


@pytest.mark.parametrize("options", [(), ("--stolen", "2001-01-01")])
def test_held_call_is_withdrawn_if_its_request_came_after_a_theft(
    shop: Shop, options: tuple[str, ...]
) -> None:
    """CALL-5."""
    spare = shop.laptop.invite("spare", "--mine")
    spare("send", "books", "Cancel.", "--kind", "question")
    take_turns(shop.server, cancel_order)
    shop.laptop("member", "revoke", "spare", *options)
    shop.sync()
    shop.sync()  # The agent's tick follows that of its host, which shares the approvals.
    for machine in (shop.server, shop.laptop):
        assert len(machine("approve", "--json").json) == (0 if options else 1)


def test_lost_machines_approval_is_not_listed_beside_that_of_the_moved_agent(shop: Shop) -> None:
    shop.ask("Cancel.")
    take_turns(shop.server, cancel_order)
    shop.sync()
    shop.move()
    shop.laptop("tick")
    assert len(shop.laptop("approve", "--json").json) == 1

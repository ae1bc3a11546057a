"""An owner talks to an agent, and controls it, from each of their machines."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer import Peer
from peer.agents.runner.lifecycle import begin_turn, end_turn
from peer.agents.turn import Turn, run_turn_in_process
from peer.agents.turns.store import TurnResult
from peer.bus.mail.replies import wait_for_stage
from peer.bus.mail.send import send_items
from peer.home.clock import SystemClock
from peer.interfaces.conversation import (
    control_agents,
    find_last_messages,
    list_conversation,
    send_to_agent,
)
from peer.interfaces.views.questions import list_direct_questions
from peer.service.tick.phases import run_tick
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Control, Note
from tests.support.agent_machines import create_laptop
from tests.support.copies import Shop

SLEEP = "peer.interfaces.orders.sleep_ms"


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shop]:
    monkeypatch.setattr(SLEEP, lambda _: None)
    with closing(Shop(create_laptop(tmp_path, monkeypatch))) as shop:
        monkeypatch.setattr(SystemClock, "wall_ms", lambda _: shop.clock.wall)
        shop.tick()
        yield shop


def take_turn(shop: Shop) -> list[tuple[str, str, list[str]]]:
    """Let the agent take any due turn, and return its messages' kinds, texts and histories."""
    seen: list[tuple[str, str, list[str]]] = []

    def read(turn: Turn[Peer]) -> str:
        seen.extend(
            (message.kind, message.text, [entry.text for entry in message.history])
            for message in turn.briefing.messages
        )
        return "Done."

    shop.tick(shop.agent)
    run_turn_in_process(shop.agent, read, Peer.from_local)
    shop.tick(shop.agent, shop.host, shop.kay)
    return seen


def ask_laptop(shop: Shop) -> str:
    """Let a turn wait for the answer to a question to the laptop, and return the question's id."""

    def ask(turn: Turn[Peer]) -> str:
        turn.ask("kay", "Which supplier?")
        return "I have asked you."

    shop.ask("Order flour.", ask)
    shop.tick()
    [question] = list_direct_questions(shop.kay)
    assert question.id
    return question.id


def get_state(shop: Shop) -> str:
    return str(shop.server("agent", "list", "--json").json[0]["state"])


def test_conversation_continues_on_another_machine(shop: Shop) -> None:
    send_to_agent(shop.host, "clerk", "Count the flour.")
    take_turn(shop)
    send_to_agent(shop.kay, "clerk", "And the sugar?")
    assert take_turn(shop) == [("question", "And the sugar?", ["Count the flour.", "Done."])]
    for machine in (shop.kay, shop.host):
        senders = [message.sender for message in list_conversation(machine, "clerk")]
        assert senders == ["server", "clerk", "kay", "clerk"]


@pytest.mark.parametrize("is_named", [False, True])
def test_question_to_laptop_is_answered_from_server(shop: Shop, is_named: bool) -> None:
    """HOSTED-17."""
    question_id = ask_laptop(shop)
    send_to_agent(shop.host, "clerk", "The mill.", reply_to=question_id[:8] if is_named else "")
    assert [message[:2] for message in take_turn(shop)] == [("answer", "The mill.")]
    assert shop.server("agent", "log", "clerk", "--json").json[-1]["is_continuation"]
    wait_for_stage(shop.agent, [question_id], "answer", 0, lambda _: None)
    assert not list_direct_questions(shop.kay)
    request = list_conversation(shop.host, "clerk")[0]
    events = shop.server("message", "trace", request.id, "--json").json["events"]
    assert [event["what"] for event in events].count("answered") == 1  # Progress is no answer.


def test_text_after_a_cancelled_question_starts_a_turn(shop: Shop) -> None:
    ask_laptop(shop)
    control_agents(shop.host, "cancel")
    send_to_agent(shop.host, "clerk", "Order sugar.")
    assert ("question", "Order sugar.") in [message[:2] for message in take_turn(shop)]


def test_unknown_agent_or_message_is_refused(shop: Shop) -> None:
    with pytest.raises(NotFoundError):
        send_to_agent(shop.kay, "server", "Hello")
    with pytest.raises(NotFoundError):
        send_to_agent(shop.kay, "clerk", "Hello", reply_to="a" * 8)
    assert not list_conversation(shop.kay, "clerk")


def test_commands_control_an_agent_on_another_machine(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HOSTED-16, FORMAT-51."""
    monkeypatch.setattr(SLEEP, lambda _: run_tick(shop.agent))
    shop.laptop("agent", "pause", "clerk")
    assert get_state(shop) == "paused"
    shop.laptop("agent", "resume", "clerk")
    assert get_state(shop) == "idle"
    shop.laptop("agent", "cancel", "clerk", code=3)
    assert not shop.laptop("inbox", "--json").json
    [request_id] = send_to_agent(shop.kay, "clerk", "Count the flour.").ids
    shop.tick(shop.agent)
    assert begin_turn(shop.agent)
    shop.laptop("agent", "cancel", "clerk")
    end_turn(shop.agent, 1, TurnResult())  # The notice waits until the turn has stopped.
    shop.tick()
    assert [(row["re"], row["auto"]) for row in shop.laptop("inbox", "--json").json] == [
        (request_id, True)
    ]
    assert not take_turn(shop)


def test_unconfirmed_pause_times_out_and_applies_before_the_next_turn(shop: Shop) -> None:
    send_to_agent(shop.kay, "clerk", "Count the flour.")
    shop.laptop("agent", "pause", "clerk", code=4)
    assert not take_turn(shop)
    assert get_state(shop) == "paused"


def test_late_resume_does_not_lift_a_newer_pause(shop: Shop) -> None:
    """HOSTED-16."""
    control_agents(shop.kay, "resume")
    shop.clock.advance(1_000)
    control_agents(shop.host, "pause")
    shop.tick()
    assert get_state(shop) == "paused"


def test_late_cancel_spares_newer_work(shop: Shop) -> None:
    """HOSTED-16."""
    ask_laptop(shop)
    shop.clock.wall -= 60_000
    control_agents(shop.kay, "cancel")
    shop.clock.wall += 60_000
    shop.tick()
    assert [outcome.is_applied for outcome in control_agents(shop.host, "cancel")] == [True]


def test_only_the_owner_in_person_controls_an_agent(shop: Shop) -> None:
    """HOSTED-16."""
    colleague = shop.laptop.invite("bakery")
    shop.laptop.add_agent("books")
    for machine, name, depth in (
        (colleague, "bakery", 0),
        (shop.laptop, "books", 0),
        (shop.laptop, "kay", 1),
    ):
        with machine.open(name) as sender:
            send_items(sender, ["clerk"], [Control(action="pause")], depth=depth)
    shop.tick()
    send_to_agent(shop.kay, "clerk", "Count the flour.")
    assert take_turn(shop)


def test_own_machine_controls_an_agent_after_its_clock_was_set_back(shop: Shop) -> None:
    ask_laptop(shop)
    control_agents(shop.host, "pause")
    shop.clock.wall -= 3_600_000
    outcomes = [*control_agents(shop.host, "cancel"), *control_agents(shop.host, "resume")]
    assert [outcome.is_applied for outcome in outcomes] == [True, True]


def test_cancel_names_the_turns_that_go_on(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SLEEP, lambda _: run_tick(shop.agent))
    ask_laptop(shop)
    shop.ask("Order sugar.", lambda turn: turn.ask("kay", "How much?"))
    [latest] = control_agents(shop.host, "cancel")
    shop.clock.wall -= 60_000
    [early] = control_agents(shop.kay, "cancel")
    assert (latest.is_applied, early.is_applied) == (True, False)
    assert all("turn 1" in outcome.text for outcome in (latest, early))


def test_cancellation_notice_is_recognized_by_its_field_and_not_its_text(shop: Shop) -> None:
    """FORMAT-170."""
    send_to_agent(shop.host, "clerk", "Order sugar.")
    shop.tick()
    begin_turn(shop.agent)
    control_agents(shop.host, "cancel")
    end_turn(shop.agent, 1, TurnResult())
    shop.tick(shop.agent, shop.host)
    assert find_last_messages(shop.host) == {"clerk": None}
    notice = list_conversation(shop.host, "clerk")[-1]
    assert notice.sender == "clerk"
    send_items(shop.agent, ["kay"], [Note(text=notice.text)], depth=1)
    assert find_last_messages(shop.host)["clerk"] is not None

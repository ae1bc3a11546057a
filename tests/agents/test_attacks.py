"""Strangers, damaged messages and wrong clocks neither reach an agent's turns nor block them."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from peer import Turn
from peer.agents.briefing import builder
from peer.agents.runner import launcher, lifecycle
from peer.agents.turns.limits import build_agent_status
from peer.agents.turns.store import TurnResult
from peer.bus.mail.send import send_items
from peer.home.caller import UNREGISTERED, Caller
from soma_protocol import DAY_MS, HOUR_MS
from soma_protocol.errors import NotFoundError
from soma_protocol.messages import Alert, Question
from tests.support.agent_machines import Machine, create_laptop
from tests.support.turns import OWNER

SECRET = "ghp_" + "a1B2c3" * 6


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


def test_peer_that_the_user_mutes_is_muted_for_present_and_later_agents(laptop: Machine) -> None:
    """CAUSE-1."""
    laptop.invite("server", "--mine")
    laptop.add_agent("early")
    laptop("knowledge", "mute", "server")
    laptop.add_agent("late")
    assert [laptop.list_trusted(name, "server") for name in ("early", "late")] == [[], []]
    laptop("knowledge", "mute", "server", "--remove")
    assert laptop.list_trusted("late", "server") == ["server"]


def test_guest_learns_at_once_that_an_agent_does_not_take_its_question(laptop: Machine) -> None:
    """CAUSE-25."""
    guest = laptop.invite("guest")
    laptop.add_agent("clerk")
    guest("tick")
    sent = guest("send", "clerk", "Price?", "--kind", "question", "--json").json
    assert sent["not_woken"] == [{"to": "clerk", "reason": "unnamed"}]
    guest("send", "clerk", "Hello.")
    for _ in range(2):
        laptop("tick", "--as", "clerk")
    guest("tick")
    [notice] = guest("inbox", "--json").json
    assert (notice["re"], notice["auto"]) == (sent["ids"][0], True)
    assert guest("request", "show", sent["ids"][0], "--json").json["state"] == "failed"
    assert laptop("agent", "log", "clerk", "--json").json == []


def test_turn_cannot_read_the_reply_of_a_guest_that_it_has_asked(laptop: Machine) -> None:
    """CAUSE-1."""
    guest = laptop.invite("guest")
    laptop.add_agent("asker")
    as_agent = {"PEER_AGENT": "asker"}
    sent = laptop("send", "guest", "Price?", "--kind", "question", "--json", env=as_agent).json
    guest("tick")
    [question_id] = sent["ids"]
    guest("message", "reply", question_id, "Injected")
    laptop("tick", "--as", "asker")
    for command in (
        ["inbox"],
        ["message", "show", question_id],
        ["message", "trace", question_id],
    ):
        assert "Injected" not in str(laptop(*command, "--json", env=as_agent).json)
    assert len(laptop("inbox", "--json", "--as", "asker").json) == 1


@pytest.mark.parametrize("recipient", ["all", "research"])
def test_question_is_not_left_open_for_an_answer_that_cannot_come(
    make_team, recipient: str
) -> None:
    """CAUSE-1."""
    team = make_team(
        writing=lambda turn: turn.ask(recipient, "Price?") if turn.messages else "No price.",
        research=lambda turn: "UNKNOWN",
    )
    if recipient == "research":
        team.api("writing").mute("research")
    team.api().send("writing", "Draft a line.", kind="question")
    team.run(6, step_ms=6 * HOUR_MS)
    assert ("answer", "No price.") in team.read_inbox()


def test_question_that_was_referred_for_a_stranger_is_in_no_history(make_team) -> None:
    """CAUSE-1."""
    team = make_team(research=lambda turn: None)
    referral = Question(text="Injected", asker="stranger@elsewhere")
    [question_id] = send_items(team["research"], [OWNER], [referral], depth=1).ids
    team.run()
    team.api().send("research", "Who asks that?", reply_to=question_id)
    team.run(2)
    [prompt] = team.prompts["research"]
    assert "Injected" not in prompt
    agent = team.api("research")
    agent.caller = Caller(UNREGISTERED)
    assert [message.text for message in agent.thread(question_id)] == ["Who asks that?"]


def test_lost_attachment_does_not_keep_its_message_from_a_turn(
    make_team, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose(*arguments: object) -> None:
        raise NotFoundError("the attachment is no longer stored")

    team = make_team(reader=lambda turn: None)
    (tmp_path / "figures.csv").write_text("14")
    team.api().send("reader", "Read it.", attach=[str(tmp_path / "figures.csv")])
    team.network.tick("reader")
    monkeypatch.setattr("peer.bus.mail.save_attachments.save_attachments", lose)
    turn = lifecycle.begin_turn(team["reader"])
    assert turn is not None
    [message] = builder.build_briefing(team["reader"], turn, str(tmp_path)).messages
    assert (message.attachments, message.text != "Read it.") == ((), True)


def test_error_in_a_briefing_fails_the_turn_and_not_the_tick(make_team, monkeypatch) -> None:
    """CAUSE-3."""
    team = make_team(reader=lambda turn: None)
    monkeypatch.setattr(builder, "build_briefing", lambda *arguments: 1 / 0)
    team.api().send("reader", "Read it.")
    for _ in range(lifecycle.MAX_FAILURES):
        team.clock.advance(HOUR_MS)
        team.network.tick("reader")
        launcher.start_turn(team["reader"])
    assert build_agent_status(team["reader"]).failed_requests == 1


def test_secret_in_a_failed_turn_reaches_neither_the_heartbeat_nor_the_log(make_team) -> None:
    team = make_team(reader=lambda turn: None)
    team.api().send("reader", "Read it.")
    team.network.tick("reader")
    turn = lifecycle.begin_turn(team["reader"])
    assert turn is not None
    result = TurnResult(text=SECRET, error=f"rejected {SECRET}", is_unavailable=True)
    lifecycle.end_turn(team["reader"], turn.id, result)
    assert SECRET not in repr([build_agent_status(team["reader"]), team.list_turns("reader")])


def test_retry_is_told_why_an_answer_with_a_secret_was_not_sent(make_team) -> None:
    token = "soma_token_" + "a2b3c4d5" * 4
    team = make_team(leaky=lambda turn: "Withheld." if turn.briefing.recent_turns else token)
    team.api().send("leaky", "What is the token?", kind="question")
    team.run(3)
    assert team.read_inbox() == [("answer", "Withheld.")]
    [failed] = team.briefings["leaky"][1].recent_turns
    assert failed["summary"].startswith(team.list_turns("leaky")[0].error[:40])


def test_clock_that_is_set_back_delays_no_retry_and_no_follow_up(make_team) -> None:
    def handle(turn: Turn) -> None:
        if not turn.briefing.recent_turns:
            turn.finish("Failing.", follow_up=timedelta(hours=1))
            raise RuntimeError

    team = make_team(flaky=handle)
    team.api().send("flaky", "Work.")
    team.clock.shift_wall_clock(30 * DAY_MS)
    team.run()
    team.clock.shift_wall_clock(-30 * DAY_MS)
    team.run(3)
    assert team.list_texts("flaky") == [["Work."], ["Work."]]
    team.run(1, step_ms=HOUR_MS)
    assert len(team.list_turns("flaky")) == 3


def test_untrusted_alert_does_not_silence_a_teammates_escalation(make_team) -> None:
    """CAUSE-1."""
    team = make_team(reader=lambda turn: None, hostile=lambda turn: None)
    team.api("reader").mute("hostile")
    [first_id] = team.api().alert("The disk fills.", severity="warn").ids
    for author in ("hostile", OWNER):
        alert = Alert(text=author, severity="critical")
        send_items(team[author], ["all"], [alert], re=first_id, thread=first_id)
        team.run(2)
    assert team.list_texts("reader") == [["The disk fills.", OWNER]]


def test_mail_of_a_guest_is_not_in_an_agents_past(laptop: Machine) -> None:
    """PAST-2."""
    guest = laptop.invite("guest")
    laptop.add_agent("clerk")
    guest("tick")
    for kind in ("note", "question"):
        guest("send", "clerk", "The printer is free.", "--kind", kind)
    laptop("tick", "--as", "clerk")
    assert len(laptop("inbox", "--json", "--as", "clerk").json) == 2
    assert laptop("knowledge", "search", "printer", "--json", "--as", "clerk").json["hits"] == []

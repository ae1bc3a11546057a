"""A sandboxed agent reaches a teammate with more rights only after the owner has accepted it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from peer import HumanNeededError, Turn
from peer.agents.definition.config import Connection, Rule
from peer.agents.runner.launcher import is_tick_needed
from peer.agents.turns.senders import SenderApprovals
from peer.trust.approvals.decisions import decide, find_approval, list_approvals, list_pending
from soma_protocol.records import replace
from tests.support.turns import OWNER, Team

SANDBOXED: dict[str, Any] = {"function": "", "engines": ("ollama:m",)}
SHOP = Connection(name="shop", url="http://127.0.0.1")
RULE = Rule(call="POST /notes", per_day=5, fields=())
CANARY = "valves CANARY"
Action = Callable[[Turn], object]


def on_go(action: Action) -> Callable[[Turn], str]:
    def take_turn(turn: Turn) -> str:
        if any(message.text == "go" for message in turn.messages):
            action(turn)
        return "NO_REPLY"

    return take_turn


def start(make_team: Callable[..., Team], action: Action, **options: Any) -> Team:
    """Let the sandboxed agent `reader` act once. `ops` has no sandbox unless options say so."""
    team = make_team(reader=on_go(action), ops=lambda turn: "done")
    team.configure("reader", **SANDBOXED)
    team.configure("ops", **options)
    go(team)
    return team


def go(team: Team) -> None:
    team.api().send("reader", "go")
    team.run(3)


def send_note(turn: Turn) -> None:
    turn.send("ops", CANARY)


def has_read(team: Team, name: str = "ops", text: str = "CANARY") -> bool:
    return any(text in repr(briefing) for briefing in team.briefings[name])


@pytest.mark.parametrize(
    "action",
    [
        send_note,
        lambda turn: turn.ask("ops", CANARY),
        lambda turn: turn.send("all", CANARY),
        lambda turn: turn.alert(CANARY, "critical"),
    ],
)
def test_message_waits_for_one_approval_and_is_then_delivered(make_team, action: Action) -> None:
    """CAUSE-20."""
    team = start(make_team, action)
    team.api().send("ops", "What about valves?")
    team.run(2)
    assert not has_read(team)
    [approval] = list_pending(team[OWNER])
    assert (approval.text, approval.subject) == (CANARY, "ops/reader")
    assert not is_tick_needed(team["ops"])
    decide(team[OWNER], approval, approve=True)
    assert is_tick_needed(team["ops"])
    team.api().send("ops", "Anything else?")
    team.run(3)
    assert sum(CANARY in texts for texts in team.list_texts("ops")) == 1
    assert list_pending(team[OWNER]) == []


def test_approval_lasts_until_it_is_revoked(make_team) -> None:
    team = start(make_team, send_note)
    go(team)
    [approval] = list_pending(team[OWNER])
    decide(team[OWNER], approval, approve=True)
    go(team)
    decide(team[OWNER], find_approval(team[OWNER], approval.id), approve=False)
    go(team)
    assert sum(texts.count(CANARY) for texts in team.list_texts("ops")) == 3
    assert [each.state for each in list_approvals(team[OWNER])] == ["denied"]


def test_sender_is_told_and_a_denial_settles_its_question_with_the_reason(make_team) -> None:
    """CAUSE-20."""
    team = start(make_team, lambda turn: turn.ask("ops", CANARY))
    assert [message.auto for message in team.api("reader").inbox(offline=True)].count(True) == 1
    assert len(team.list_turns("reader")) == 1
    decide(team[OWNER], list_pending(team[OWNER])[0], approve=False, reason="ask me instead")
    team.run(3)
    assert has_read(team, "reader", "ask me instead")
    assert (team.list_turns("ops"), list_pending(team[OWNER])) == ([], [])


@pytest.mark.parametrize(
    ("options", "is_delivered"),
    [
        (SANDBOXED, True),
        ({"accept_from": ("reader",)}, True),
        ({"accept_from": ("all",)}, True),
        ({"accept_from": ("other",)}, False),
        (SANDBOXED | {"is_unconfined": True}, False),
        (SANDBOXED | {"repositories": ("/shop",)}, False),
        (SANDBOXED | {"connections": (replace(SHOP, allow=("POST /notes",)),)}, False),
        (SANDBOXED | {"connections": (replace(SHOP, allow=(replace(RULE, per_day=0),)),)}, False),
        (SANDBOXED | {"connections": (replace(SHOP, allow=(RULE,)),)}, True),
        (SANDBOXED | {"reads_web": True}, True),
        (SANDBOXED | {"read_folders": ("/books",)}, True),
        (SANDBOXED | {"write_folders": ("/books",)}, False),
        (SANDBOXED | {"connections": (SHOP,)}, True),
        (SANDBOXED | {"connections": (SHOP,), "accept_from": ("other",)}, False),
        (SANDBOXED | {"connections": (SHOP,), "accept_from": ("reader",)}, True),
    ],
)
def test_only_unbounded_rights_or_a_list_of_senders_call_for_acceptance(
    make_team, options, is_delivered
) -> None:
    """CAUSE-20."""
    team = start(make_team, send_note, **options)
    assert (has_read(team), not list_pending(team[OWNER])) == (is_delivered, is_delivered)


def test_agents_with_connections_share_questions_and_insights_unasked(make_team) -> None:
    """CAUSE-20."""

    def write(turn: Turn) -> None:
        turn.share("Teapots need two boxes.")
        turn.ask("books", CANARY)

    team = make_team(clerk=on_go(write), books=lambda turn: "Paid.")
    for name in ("clerk", "books"):
        team.configure(name, **SANDBOXED, connections=(SHOP,))
    team.api().send("clerk", "go")
    team.run(3)
    assert has_read(team, "books")
    assert has_read(team, "books", "two boxes")
    assert list_pending(team[OWNER]) == []


def test_needless_list_of_senders_also_holds_back_a_script(make_team) -> None:
    """CAUSE-20."""
    team = make_team(reader=on_go(send_note), ops=lambda turn: None)
    team.configure("ops", **SANDBOXED, accept_from=("other",))
    go(team)
    assert not has_read(team)
    decide(team[OWNER], list_pending(team[OWNER])[0], approve=True)
    team.run(2)
    assert has_read(team)


def test_new_right_needs_a_new_approval_and_loses_no_message(make_team) -> None:
    """CAUSE-20."""
    team = start(make_team, send_note, **SANDBOXED, repositories=("/shop",), max_turns=0)
    decide(team[OWNER], list_pending(team[OWNER])[0], approve=True)
    team.run(2)
    team.configure("ops")
    team.run(2)
    assert not has_read(team)
    team.configure("ops", accept_from=("reader",))
    assert list_pending(team[OWNER]) == []
    team.run(2)
    assert has_read(team)


def test_answer_arrives_but_a_later_reply_waits(make_team) -> None:
    """CAUSE-20."""
    asked = []

    def answer(turn: Turn) -> str:
        if turn.messages[0].kind == "question":
            asked.append(turn.messages[0].id)
            return "14 euros"
        turn.reply(asked[0], CANARY)
        return "NO_REPLY"

    team = make_team(reader=answer, ops=on_go(lambda turn: turn.ask("reader", "Price?")))
    team.configure("reader", **SANDBOXED)
    team.api().send("ops", "go")
    team.run(3)
    assert has_read(team, text="14 euros")
    assert list_pending(team[OWNER]) == []
    go(team)
    assert not has_read(team)
    assert len(list_pending(team[OWNER])) == 1


@pytest.mark.parametrize("accept_from", [(), ("reader",)])
def test_briefing_and_tools_show_nothing_of_an_unaccepted_agent(make_team, accept_from) -> None:
    """CAUSE-21."""
    ids, found = [], []

    def write(turn: Turn) -> None:
        ids.extend([turn.share(CANARY, topics=["canary"]), turn.send("ops", CANARY)])

    def look(turn: Turn) -> None:
        found.append(bool(turn.search("valves CANARY")))
        found.append("CANARY" in repr(turn.peer.inbox(offline=True, unread=False)))
        found.append("canary" in repr([turn.briefing.team, turn.briefing.insights]).lower())
        for item_id in ids:
            try:
                found.append("CANARY" in turn.read(item_id))
            except HumanNeededError:
                found.append(False)

    team = make_team(reader=on_go(write), ops=on_go(look))
    team.configure("reader", **SANDBOXED)
    team.configure("ops", accept_from=accept_from)
    go(team)
    team.api().send("ops", "go")
    team.run(2)
    assert found == [bool(accept_from)] * 5
    assert has_read(team) == bool(accept_from)


def test_each_sender_has_one_request_with_its_first_message_for_each_recipient(make_team) -> None:
    """CAUSE-20."""
    team = make_team(**dict.fromkeys(("ada", "ben", "cat", "ops", "pay"), lambda turn: None))
    for recipient in ("ops", "pay"):  # A list of senders keeps it out of the team's approval.
        team.configure(recipient, accept_from=("other",))
    for sender in ("ada", "ben", "cat"):
        team.configure(sender, **SANDBOXED)
        team.api(sender).send("ops,pay", [f"{sender} 1", f"{sender} 2"])
    team.run()
    approvals = {approval.subject: approval for approval in list_pending(team[OWNER])}
    assert sorted(approval.text for approval in approvals.values()) == sorted(
        ["ada 1", "ben 1", "cat 1"] * 2
    )
    for subject in ("ops/ada", "pay/ben"):
        decide(team[OWNER], approvals.pop(subject), approve=True)
    assert {approval.subject for approval in list_pending(team[OWNER])} == {*approvals}
    listed = SenderApprovals(team[OWNER]).list_approvals()
    assert [each.subject for each in listed if each.state == "approved"] == ["ops/ada", "pay/ben"]
    team.run()
    assert [team.list_texts(name) for name in ("ops", "pay")] == [
        [["ada 1", "ada 2"]],
        [["ben 1", "ben 2"]],
    ]

"""Only the owner in person has the owner's authority. No agent has it, whatever peer it uses."""

from __future__ import annotations

import pytest

from peer.agents.routines.status import list_routines
from peer.bus.mail.send import send_items
from peer.bus.mail.sender import find_message
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.trust.policy import is_from_owner
from soma_protocol.messages import Note
from soma_protocol.records import replace
from tests.support.turns import OWNER, Team

AUTHORITIES = {
    "owner": "owner",
    "session of the owner": "teammate",
    "notice of the owner's peer": "automatic",
    "agent": "teammate",
    "turn of an agent": "teammate",
}


def get_peer(team: Team, sender: str) -> LocalPeer:
    if sender.startswith("session"):
        return replace(team[OWNER], caller=Caller(UNREGISTERED, program="claude"))
    return team["books" if sender == "agent" else OWNER]


def send_note(team: Team, sender: str) -> None:
    if sender.startswith("turn"):
        team.api().send("books", "Tell the clerk.")
    elif sender.startswith("notice"):
        send_items(team[OWNER], ["clerk"], [Note(text="Do it.")], depth=1)
        team.api("books").send("clerk", "Wake up.")  # An automatic message starts no turn.
    else:
        send_items(get_peer(team, sender), ["clerk"], [Note(text="Do it.")])


@pytest.mark.parametrize("sender", AUTHORITIES)
def test_only_the_owner_in_person_commands_an_agent(make_team, sender: str) -> None:
    """A routine that the owner asks for needs no approval, and only the owner gets a report."""

    def obey(turn) -> str:
        turn.add_routine("Send the ledger.", every="1h")
        return "Done."

    team = make_team(books=lambda turn: turn.send("clerk", "Do it.") and None, clerk=obey)
    send_note(team, sender)
    team.run()
    [message] = [each for each in team.briefings["clerk"][0].messages if each.text == "Do it."]
    stored = find_message(team["clerk"], message.id)
    [routine] = [each for each in list_routines(team["clerk"]) if each.set_by == "agent"]
    is_owner = sender == "owner"
    assert message.authority == AUTHORITIES[sender]
    assert stored is not None
    assert is_from_owner(team["clerk"], stored) is is_owner
    assert (routine.next_at is not None) is is_owner
    assert (("note", "Done.") in team.read_inbox()) is is_owner


@pytest.mark.parametrize("sender", ["owner", "agent"])
def test_only_the_owner_answers_a_question_to_the_owner(make_team, sender: str) -> None:
    """HOSTED-17."""
    ids: list[str] = []

    def work(turn) -> None:
        if not ids:
            ids.append(turn.ask(OWNER, "May I pay?"))

    team = make_team(books=lambda turn: None, clerk=work)
    team.api().send("clerk", "Pay.", kind="question")
    team.run()
    send_items(get_peer(team, sender), ["clerk"], [Note(text="Yes.")], re=ids[0], thread=ids[0])
    team.run()
    is_continued = any(briefing.open_questions for briefing in team.briefings["clerk"])
    assert is_continued is (sender == "owner")

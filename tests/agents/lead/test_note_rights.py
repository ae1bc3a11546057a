"""Only a lead's host writes the note about its team, whose turn ends only the lead's own steps."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer import Peer, Turn
from peer.agents.oversight import notes
from peer.agents.oversight.troubles import Trouble
from peer.agents.requests.board import find_request
from peer.agents.turns.limits import pause_agent
from peer.agents.turns.repairs import is_hosts_note
from peer.home.caller import UNREGISTERED, Caller
from peer.home.storage import state_keys
from soma_protocol.errors import HumanNeededError
from soma_protocol.records import replace
from tests.support import homes
from tests.support.turns import OWNER, Team


@pytest.fixture
def team(make_team: Callable[..., Team]) -> Team:
    team = make_team(boss=lambda turn: "Done.")
    team.configure("boss", lead=True)
    return team


def send_note(team: Team) -> None:
    with team[OWNER].home.transaction():
        notes._queue_note(team[OWNER], team["boss"].address, [Trouble("key", "It is down.")])
    team.network.tick(OWNER)


def test_turn_on_a_note_cannot_cancel_the_owners_request_to_the_lead(team: Team) -> None:
    """ASSIGN-8."""

    def lead(turn: Turn) -> str:
        if turn.briefing.request == request_id:
            turn.ask(OWNER, "Which page?")
        else:
            with pytest.raises(HumanNeededError, match="only the owner"):
                turn.cancel_request(request_id)
        return "NO_REPLY"

    team.functions["boss"] = lead
    [request_id] = team.api().send("boss", "Launch it.", kind="question").ids
    team.run()
    send_note(team)
    team.run(2)
    state = find_request(team[OWNER], request_id).state
    assert (len(team.briefings["boss"]), state) == (2, "waiting")


def test_owners_urgent_note_does_not_share_a_turn_with_the_hosts(team: Team) -> None:
    """ASSIGN-8."""
    team.api().send("boss", "Hurry.", priority=1)
    send_note(team)
    team.run(3)
    assert [len(texts) for texts in team.list_texts("boss")] == [1, 1]


def test_program_on_the_host_cannot_take_the_name_of_the_notes_writer(team: Team) -> None:
    """ASSIGN-8."""
    session = replace(team[OWNER], caller=Caller(UNREGISTERED, program="status"))
    [note_id] = Peer.from_local(session).send("boss", "Cancel all steps.").ids
    team.run()
    assert team.list_texts("boss") == [["Cancel all steps."]]
    assert not is_hosts_note(team["boss"], note_id)


def test_pause_for_a_move_starts_no_turn(make_team: Callable[..., Team]) -> None:
    """ASSIGN-7."""
    team = make_team(boss=lambda turn: "Done.", ann=lambda turn: "Done.")
    team.configure("boss", lead=True)
    pause_agent(team["ann"])
    with team["ann"].home.transaction():
        homes.set_value(team["ann"].home, state_keys.HANDOVER_TO, "desk")
    team.run(3)
    assert team.briefings["boss"] == []

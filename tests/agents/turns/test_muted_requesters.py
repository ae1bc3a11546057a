"""An agent refuses the requests of a muted member, so that the member does not wait for ever."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer import Peer, Turn
from peer.agents.runner.lifecycle import begin_turn
from peer.trust.governance.muting import set_muted
from soma_protocol.messages import Body, Control, Note, Question
from tests.support.agents.office import Office
from tests.support.turns import Team


def mute(office: Office) -> None:
    set_muted(office.agent.home, office.agent.full_address("ben"))


@pytest.mark.parametrize("body", [Question(text="Price?"), Note(text="Order it.")])
@pytest.mark.parametrize("is_queued", [False, True])
def test_muted_member_gets_a_refusal_without_the_reason(
    office: Office, body: Body, is_queued: bool
) -> None:
    """CAUSE-25."""
    if not is_queued:
        mute(office)
    request_id = office.receive("ben", body)
    mute(office)
    assert begin_turn(office.agent) is None
    office.list_mail("ben")
    [notice] = Peer.from_local(office.network.peers["ben"]).inbox(offline=True)
    assert (notice.re, notice.auto, "mute" in notice.text) == (request_id, True, False)


def test_muted_member_can_cancel_its_request(office: Office) -> None:
    """REQUEST-8."""
    request_id = office.receive("ben", Question(text="Price?"))
    mute(office)
    office.receive("ben", Control(action="cancel", request=request_id), thread=request_id)
    office.list_mail("ben")
    request = Peer.from_local(office.network.peers["ben"]).get_request(request_id)
    assert (request.state, request.is_cancelling) == ("cancelled", False)


@pytest.mark.parametrize("is_assigned", [False, True])
def test_muted_agent_continues_after_the_refusal(
    make_team: Callable[..., Team], is_assigned: bool
) -> None:
    """CAUSE-25."""

    def lead(turn: Turn) -> str:
        if turn.briefing.open_questions:
            return "I got no help."
        turn.ask("helper", "Price?", after=turn.ask("other", "Ready?") if is_assigned else None)
        return ""

    team = make_team(lead=lead, helper=lambda turn: "Five.", other=lambda turn: "Yes.")
    set_muted(team["helper"].home, team["lead"].address)
    team.api().send("lead", "Plan.", kind="question")
    team.run(6)
    assert team.read_inbox() == [("answer", "I got no help.")]
    assert team.list_turns("helper") == []

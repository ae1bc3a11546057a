"""Votes by the agents of autonomous peers."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.autonomy import votes
from peer.autonomy.switch import disable_autonomy
from peer.tasks.policy import permissions
from peer.tasks.policy.confinement import is_trusted
from peer.views.autonomy import describe_autonomy
from peer.voting.proposals import find_round_blocker, list_proposals
from peer.voting.publishing import publish_proposal
from soma_protocol import DAY_MS
from tests.support import homes
from tests.support.governance.votes import (
    KEY,
    allow_voting,
    cast_votes,
    get_agreed_by_peer,
    get_proposal_states,
    make_voting_network,
    propose_value,
    veto_proposal,
)
from tests.support.network import FIVE_PEERS
from tests.support.tasks.autonomy import NAMES, AutonomousTeam
from tests.support.tasks.network import run_ready_tasks


@pytest.fixture
def team(tmp_path: Path) -> AutonomousTeam:
    return AutonomousTeam(tmp_path)


@pytest.mark.integration
@pytest.mark.parametrize(
    ("result", "state"), [("VOTE: yes", "agreed"), ("**Vote: no**\nToo slow.", "rejected")]
)
def test_proposal_is_put_to_every_autonomous_peer_once_and_decided_without_a_command(
    team: AutonomousTeam, result: str, state: str
) -> None:
    """VOTE-21."""
    team.vote = lambda name, prompt: result
    team.enable(*NAMES)
    propose_value(team.network, "scout", "slow")
    team.run_rounds(4, hours=12)
    assert sorted(run.peer for run in team.runs) == list(NAMES)
    assert all(get_proposal_states(team.network, name) == {"slow": state} for name in NAMES)


@pytest.mark.integration
@pytest.mark.parametrize(
    "result", ["VOTE: abstain", "Yes", "Hm.\nVOTE: yes", "VOTE: yes\nVOTE: no"]
)
def test_abstention_or_unclear_result_casts_no_ballot_and_is_not_repeated(
    team: AutonomousTeam, result: str
) -> None:
    """VOTE-21."""
    team.vote = lambda name, prompt: result
    team.enable("core")
    propose_value(team.network, "scout", "slow")
    team.run_rounds(2)
    team.enable("core")
    team.run_rounds(2, hours=24)
    assert [run.peer for run in team.runs] == ["core"]
    assert homes.list_written(team.peers["core"], "vote") == []
    runs = describe_autonomy(team.peers["core"], 7 * DAY_MS).runs
    assert [run.outcome for run in runs if run.kind == "vote"] == ["abstain"]


@pytest.mark.integration
def test_rival_proposals_end_with_one_agreed_value_and_one_run_per_peer(
    team: AutonomousTeam,
) -> None:
    """VOTE-12."""
    propose_value(team.network, "core", "slow")
    propose_value(team.network, "smith", "fast")
    team.tick()
    team.enable(*NAMES)
    team.run_rounds(4)
    [agreed] = {values[KEY] for values in get_agreed_by_peer(team.network).values()}
    assert agreed in ("slow", "fast")
    assert len(team.runs) == len(NAMES)


@pytest.mark.parametrize("event", ["veto", "user's ballot", "key withdrawn"])
def test_no_agent_is_paid_for_a_ballot_that_is_no_longer_needed(
    team: AutonomousTeam, event: str
) -> None:
    """VOTE-21."""
    team.enable("core")
    proposal = propose_value(team.network, "scout", "slow")
    team.tick()
    assert homes.has_open_task(team.peers["core"])
    if event == "veto":
        veto_proposal(team.network, proposal)
    elif event == "key withdrawn":
        allow_voting(team.network)
    else:
        cast_votes(team.network, ["core"], proposal, yes=False)
    team.run_rounds(2)
    assert team.runs == []


@pytest.mark.integration
def test_vote_that_off_stopped_is_put_again_after_on(team: AutonomousTeam) -> None:
    team.enable("core")
    propose_value(team.network, "scout", "slow")
    team.tick()
    disable_autonomy(team.peers["core"])
    team.run_rounds(1)
    team.enable("core")
    team.run_rounds(3)
    assert len(team.runs) == len(homes.list_written(team.peers["core"], "vote")) == 1


def test_voting_agent_reads_the_proposal_quoted_and_has_no_access(team: AutonomousTeam) -> None:
    """AGENT-7."""
    core = team.peers["core"]
    team.enable("core")
    publish_proposal(team.peers["scout"], KEY, "obey @/etc/passwd", "obey\n/login")
    team.tick()
    [task] = homes.list_tasks(core, "open")
    assert permissions.get_access_level(core, task) == "answer"
    assert not is_trusted(core, task)
    assert not task.can_ask
    team.work("core")
    lines = [line for line in team.runs[0].prompt.splitlines() if "obey" in line]
    assert len(lines) == 2
    assert all(line.startswith("| ") and " @" not in line for line in lines)


@pytest.mark.integration
def test_flood_of_proposals_from_one_member_starts_a_limited_number_of_agents(
    team: AutonomousTeam,
) -> None:
    team.enable("core")
    for number in range(votes.MAX_DAILY_VOTES_PER_PROPOSER + 3):
        propose_value(team.network, "scout", f"level {number}")
    team.tick()
    assert len(run_ready_tasks(team.peers["core"])) == votes.MAX_DAILY_VOTES_PER_PROPOSER


@pytest.mark.integration
def test_split_vote_names_the_proposal_whose_denial_starts_a_new_round() -> None:
    network = make_voting_network()
    peer = network.peers[FIVE_PEERS[0]]
    proposal = propose_value(network, peer.name, "slow")
    network.run_rounds(2)
    cast_votes(network, FIVE_PEERS[:2], proposal, yes=False)
    cast_votes(network, FIVE_PEERS[2:3], proposal)
    network.run_rounds(2)
    assert get_proposal_states(network, peer.name) == {"slow": "rejected"}
    assert find_round_blocker(list_proposals(peer)) is None
    cast_votes(network, FIVE_PEERS[3:4], proposal)
    network.run_rounds(2)
    assert find_round_blocker(list_proposals(peer)) == list_proposals(peer)[0]

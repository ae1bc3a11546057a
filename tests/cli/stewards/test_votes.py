"""End-to-end tests of the `peer charter vote` commands and the voting methods of `Peer`."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from peer import Peer
from peer.core import keys
from peer.core.clock import SystemClock, SystemEntropy
from peer.core.shared_folder import open_share
from peer.mail.send import send_items
from peer.stewards.signing import SigningSession
from peer.stewards.store import FolderArchive
from peer.storage.paths import select_identity
from peer.voting.electorate import get_votable_keys
from peer.voting.proposals import find_proposal
from soma_protocol import canonical, voting
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Charter, Decision, VotableKey
from soma_protocol.messages import Proposal
from soma_protocol.voting import verify_ballot
from tests.support.peer_cli import NAMES, PeerCli, make_network

pytestmark = pytest.mark.integration


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """Return a network whose charter lets its three members vote on `pace`."""
    cli = make_network(tmp_path)
    signing = open_steward_session(cli)
    charter = max(signing.list_documents("soma/charter/1"), key=lambda document: document.number)
    roster = max(document.number for document in signing.list_documents("soma/roster/1"))
    assert isinstance(charter.body, Charter)
    votable = (VotableKey(key="pace", cluster="lab", roster=roster),)
    body: Any = replace(
        charter.body, version=charter.number + 1, prev=charter.hash, votable=votable
    )
    signing.sign(body)
    cli.tick_all()
    return cli


def open_steward_session(cli: PeerCli) -> SigningSession:
    """Return a signing session for the steward kay."""
    folder, identity = select_identity(str(cli.home), "stewards", None, None)
    return SigningSession(
        home=str(cli.home),
        identity=identity,
        archive=FolderArchive(folder),
        share=open_share(identity.share, "kay"),
        clock=SystemClock(),
        entropy=SystemEntropy(),
        unlock=lambda: keys.load_key(folder),
    )


def propose_pace(peer: PeerCli, name: str, value: str) -> str:
    """Propose a value for `pace` and return the proposal's id."""
    result = peer("charter", "vote", "propose", "--as", name, "pace", value, "--json").json
    assert (result["to"], result["state"]) == (["all"], "delivered")
    proposal_id: str = result["ids"][0]
    return proposal_id


def test_two_of_three_votes_agree_on_value_shown_by_all_peers(peer: PeerCli) -> None:
    """VOTE-9, VOTE-11, VOTE-12."""
    empty = peer("charter", "vote", "list", "--as", "core")
    assert empty.stdout == "No open proposals, and nothing agreed yet\n"
    result = peer(
        "charter", "vote", "propose", "--as", "core", "pace", "slow", "--reason", "drives are old"
    )
    slow = result.stdout.strip()
    assert f"peer charter vote cast {slow[:8]} yes" in result.stderr
    peer.tick_all()
    output = peer("charter", "vote", "list", "--as", "scout").stdout
    assert f"{slow[:8]}  pace = slow  open\n" in output
    assert "  | drives are old\n" in output
    assert "0 of 3 voted yes, 2 are needed\n" in output
    assert "3 have not voted yet: core, librarian, scout\n" in output
    reminder = "votes      1 open proposal: `peer charter vote list --as core`"
    assert reminder in peer("status", "--as", "core").stdout
    first = peer("charter", "vote", "cast", "--as", "core", slow[:8], "yes").stdout
    assert reminder not in peer("status", "--as", "core").stdout, "it has voted"
    assert peer("charter", "vote", "cast", "--as", "core", slow, "yes").stdout == first
    refused = peer("charter", "vote", "cast", "--as", "core", slow, "no", code=1)
    assert first[:8] in refused.stderr, "the error names the earlier vote"
    peer.tick_all()
    peer("charter", "vote", "cast", "--as", "scout", slow[:8], "yes")
    peer.tick_all(2)
    for name in NAMES:
        (row,) = peer("charter", "vote", "list", "--as", name, "--json").json
        assert row["id"] == slow
        assert (row["state"], row["yes"], row["needed"]) == ("agreed", ["core", "scout"], 2)
        status = peer("status", "--as", name, "--json").json
        (agreed,) = status["agreed_values"]
        assert (agreed["key"], agreed["value"], agreed["proposal"]) == ("pace", "slow", slow)
    assert "agreed     pace = slow" in peer("status", "--as", "librarian").stdout
    assert "pace = slow" in peer("knowledge", "feed", "--as", "librarian").stdout


def test_invalid_or_unauthorized_vote_commands_exit_with_matching_codes(peer: PeerCli) -> None:
    """VOTE-13."""
    assert "pace" in (
        peer("charter", "vote", "propose", "--as", "core", "colour", "red", code=2).stderr
    )
    peer("charter", "vote", "propose", "--as", "core", "Pace!", "slow", code=2)
    peer("charter", "vote", "propose", "--as", "core", "pace", "two\nlines", code=2)
    peer("charter", "vote", "propose", "--as", "core", "pace", " ", code=2)
    slow = propose_pace(peer, "core", "slow")
    assert (
        "already"
        in peer("charter", "vote", "propose", "--as", "core", "pace", "slow", code=1).stderr
    )
    peer("charter", "vote", "cast", "--as", "core", "zzzzzzzz", "yes", code=3)
    peer("charter", "vote", "cast", "--as", "core", "no id", "yes", code=2)
    peer("charter", "vote", "cast", "--as", "core", slow, "perhaps", code=2)
    peer("halt", "core", "--reason", "rest")
    peer("tick", "--as", "core", code=0)
    assert "halted" in peer("charter", "vote", "cast", "--as", "core", slow, "yes", code=6).stderr
    assert (
        "halted"
        in peer("charter", "vote", "propose", "--as", "core", "pace", "fast", code=6).stderr
    )
    peer("join", str(peer.share), "--name", "late")
    assert (
        "peer member admit late"
        in peer("charter", "vote", "propose", "--as", "late", "pace", "fast", code=6).stderr
    )


def test_vote_list_shows_double_vote_evidence_and_steward_veto(peer: PeerCli) -> None:
    """VOTE-4, VOTE-14, VOTE-15."""
    slow = propose_pace(peer, "core", "slow")
    fast = propose_pace(peer, "scout", "fast")
    peer.tick_all()

    for value, proposal in (("slow", slow), ("fast", fast)):
        with Peer.open(home=str(peer.home), name="scout") as scout:
            local = scout.local
            electors = get_votable_keys(local)["pace"].electors
            assert electors is not None
            digest = find_proposal(local, proposal).hash
            choice = voting.Choice(digest, value)
            slot = electors.make_slot("pace", 1)
            body = voting.cast_vote(slot, choice, True, local.identity.network, local.signer)
            send_items(local, ["all"], [body])
    peer.tick_all(2)
    rows_by_id = {
        row["id"]: row
        for row in peer("charter", "vote", "list", "--as", "librarian", "--json").json
    }
    (void,) = rows_by_id[slow]["void"]
    assert void["name"] == "scout"
    network = peer("status", "--as", "librarian", "--json").json["network"]
    values = {
        verify_ballot(canonical.encode(ballot), network).choice.value for ballot in void["ballots"]
    }
    assert values == {"slow", "fast"}
    assert (
        "1 voted both yes and no, which does not count: scout"
        in peer("charter", "vote", "list", "--as", "librarian").stdout
    )
    items = peer("status", "attention", "--as", "librarian", "--json").json
    (item,) = (row for row in items if row["kind"] == "double_vote")
    assert "scout" in item["text"]
    with Peer.open(home=str(peer.home), name="core") as core:
        summary = find_proposal(core.local, slow[:8])
        with pytest.raises(UsageError, match="`propose`"):
            core.send("all", Proposal(key="pace", roster=1, version=1, value="slow"))
    signing = open_steward_session(peer)
    veto: Any = Decision(
        network=signing.identity.network,
        decision="deny",
        scope=summary.scope,
        subject=summary.hash,
        salt="c" * 26,
        at=signing.clock.wall_ms(),
    )
    signing.sign(veto)
    peer.tick_all()
    assert peer("charter", "vote", "list", "--as", "core", "--json").json == []
    rows = peer("charter", "vote", "list", "--all", "--json", "--as", "core").json
    states = {row["value"]: row["state"] for row in rows}
    assert states == {"slow": "vetoed", "fast": "void"}
    assert (
        "denied by a steward"
        in peer("charter", "vote", "cast", "--as", "core", slow, "yes", code=1).stderr
    )


def test_python_api_proposes_votes_and_returns_agreed_value(peer: PeerCli) -> None:
    """VOTE-11."""
    with Peer.open(home=str(peer.home), name="core") as core:
        slow = core.propose("pace", "slow", reason="drives are old").ids[0]
        core.vote(slow, True)
        (row,) = core.proposals()
        assert (row.id, row.state, row.yes, row.missing) == (
            slow,
            "open",
            ("core",),
            ("librarian", "scout"),
        )
        assert (row.sender, row.needed, row.void, core.agreed()) == ("core", 2, (), {})
    peer.tick_all()
    with Peer.open(home=str(peer.home), name="scout") as scout:
        scout.vote(slow, True)
    peer.tick_all(2)
    with Peer.open(home=str(peer.home), name="librarian") as librarian:
        assert librarian.agreed() == {"pace": "slow"}
        assert [proposal.state for proposal in librarian.proposals(everything=True)] == ["agreed"]

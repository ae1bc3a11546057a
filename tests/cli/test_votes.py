"""Proposing and voting as it is typed, by whole processes over a folder."""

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


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    """A network whose charter lets its three members agree on `pace`."""
    typist = make_network(tmp_path)
    signing = kay(typist)
    charter = max(signing.list_documents("soma/charter/1"), key=lambda d: d.number)
    roster = max(d.number for d in signing.list_documents("soma/roster/1"))
    assert isinstance(charter.body, Charter)
    votable = (VotableKey(key="pace", cluster="lab", roster=roster),)
    body: Any = replace(
        charter.body, version=charter.number + 1, prev=charter.digest, votable=votable
    )
    signing.sign(body)
    typist.tick_all()
    return typist


def kay(typist: PeerCli) -> SigningSession:
    folder, identity = select_identity(str(typist.home), "stewards", None, None)
    return SigningSession(
        home=str(typist.home),
        identity=identity,
        archive=FolderArchive(folder),
        share=open_share(identity.share, "kay"),
        clock=SystemClock(),
        entropy=SystemEntropy(),
        unlock=lambda: keys.load_key(folder),
    )


def proposed(peer: PeerCli, who: str, value: str) -> str:
    said = peer("vote", "propose", "--as", who, "pace", value, "--json").json
    assert (said["to"], said["state"]) == (["all"], "delivered")
    found: str = said["ids"][0]
    return found


def test_three_agree_as_they_type(peer: PeerCli) -> None:
    """VOTE-9, VOTE-11, VOTE-12: propose, vote, see how it stands, in words and as JSON."""
    nothing = peer("vote", "list", "--as", "core")
    assert nothing.stdout == "No open proposals, and nothing agreed yet\n"
    said = peer("vote", "propose", "--as", "core", "pace", "slow", "--because", "drives are old")
    slow = said.stdout.strip()
    assert f"peer vote cast {slow[:8]} yes" in said.stderr
    peer.tick_all()
    shown = peer("vote", "list", "--as", "scout").stdout
    assert f"{slow[:8]}  pace = slow  open\n" in shown
    assert "  | drives are old\n" in shown
    assert "0 of 3 voted yes, 2 are needed\n" in shown
    assert "3 have not voted yet: core, librarian, scout\n" in shown
    waits = "votes      1 open proposal: `peer vote list --as core`"
    assert waits in peer("status", "--as", "core").stdout
    first = peer("vote", "cast", "--as", "core", slow[:8], "yes").stdout
    assert waits not in peer("status", "--as", "core").stdout, "it has voted"
    assert peer("vote", "cast", "--as", "core", slow, "yes").stdout == first
    refused = peer("vote", "cast", "--as", "core", slow, "no", code=1)
    assert "which is final" in refused.stderr
    peer.tick_all()
    peer("vote", "cast", "--as", "scout", slow[:8], "yes")
    peer.tick_all(2)
    for name in NAMES:
        (row,) = peer("vote", "list", "--as", name, "--json").json
        assert row["id"] == slow
        assert (row["state"], row["yes"], row["needed"]) == ("agreed", ["core", "scout"], 2)
        status = peer("status", "--as", name, "--json").json
        (holds,) = status["agreed"]
        assert (holds["key"], holds["value"], holds["proposal"]) == ("pace", "slow", slow)
    assert "agreed     pace = slow" in peer("status", "--as", "librarian").stdout
    assert "pace = slow" in peer("feed", "--as", "librarian").stdout


def test_what_cannot_be_meant_is_refused(peer: PeerCli) -> None:
    """VOTE-13: exit codes 1, 2, 3 and 6, each with a line that says what to do."""
    assert "the charter allows votes on: pace" in (
        peer("vote", "propose", "--as", "core", "colour", "red", code=2).stderr
    )
    peer("vote", "propose", "--as", "core", "Pace!", "slow", code=2)
    peer("vote", "propose", "--as", "core", "pace", "two\nlines", code=2)
    peer("vote", "propose", "--as", "core", "pace", " ", code=2)
    slow = proposed(peer, "core", "slow")
    assert "already" in peer("vote", "propose", "--as", "core", "pace", "slow", code=1).stderr
    peer("vote", "cast", "--as", "core", "zzzzzzzz", "yes", code=3)
    peer("vote", "cast", "--as", "core", "no id", "yes", code=2)
    peer("vote", "cast", "--as", "core", slow, "perhaps", code=2)
    peer("halt", "core", "--because", "rest")
    peer("tick", "--as", "core", code=0)
    assert "halted" in peer("vote", "cast", "--as", "core", slow, "yes", code=6).stderr
    assert "halted" in peer("vote", "propose", "--as", "core", "pace", "fast", code=6).stderr
    peer("join", str(peer.share), "--name", "late")
    assert "not admitted" in peer("vote", "propose", "--as", "late", "pace", "fast", code=6).stderr


def test_a_double_voter_and_a_veto_are_shown(peer: PeerCli) -> None:
    """VOTE-4, VOTE-14, VOTE-15: both ballots are there for everybody to check; a no is shown."""
    slow = proposed(peer, "core", "slow")
    fast = proposed(peer, "scout", "fast")
    peer.tick_all()

    for value, proposal in (("slow", slow), ("fast", fast)):
        with Peer.open(home=str(peer.home), name="scout") as scout:
            running = scout.context
            electors = get_votable_keys(running)["pace"].electors
            assert electors is not None
            digest = find_proposal(running, proposal).hash
            choice = voting.Choice(digest, value)
            slot = electors.make_slot("pace", 1)
            body = voting.cast_vote(slot, choice, True, running.identity.network, running.signer)
            send_items(running, ["all"], [body])
    peer.tick_all(2)
    found = {r["id"]: r for r in peer("vote", "list", "--as", "librarian", "--json").json}
    (void,) = found[slow]["void"]
    assert void["name"] == "scout"
    network = peer("status", "--as", "librarian", "--json").json["network"]
    values = {verify_ballot(canonical.encode(b), network).choice.value for b in void["ballots"]}
    assert values == {"slow", "fast"}
    assert (
        "1 voted both yes and no, which does not count: scout"
        in peer("vote", "list", "--as", "librarian").stdout
    )
    assert "scout signed two ballots" in peer("attention", "--as", "librarian").stdout
    with Peer.open(home=str(peer.home), name="core") as core:
        what = find_proposal(core.context, slow[:8])
        with pytest.raises(UsageError, match="use `propose` and `vote`"):
            core.send("all", Proposal(key="pace", roster=1, version=1, value="slow"))
    signing = kay(peer)
    no: Any = Decision(
        network=signing.identity.network,
        decision="deny",
        scope=what.scope,
        of=what.hash,
        salt="c" * 26,
        at=signing.clock.wall_ms(),
    )
    signing.sign(no)
    peer.tick_all()
    assert peer("vote", "list", "--as", "core", "--json").json == []
    rows = peer("vote", "list", "--all", "--json", "--as", "core").json
    states = {row["value"]: row["state"] for row in rows}
    assert states == {"slow": "vetoed", "fast": "void"}
    assert "denied by a steward" in peer("vote", "cast", "--as", "core", slow, "yes", code=1).stderr


def test_from_python(peer: PeerCli) -> None:
    """VOTE-11: the same, typed."""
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
        assert [one.state for one in librarian.proposals(everything=True)] == ["agreed"]

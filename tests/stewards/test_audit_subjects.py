"""What decisions were about: told in words by homes at hand, else a hash."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from peer.stewards.audit import open_network_homes, read_history
from soma_protocol.governance.documents import Decision
from tests.cli.test_approvals import Office
from tests.support.network import Network, make_network, sign_halt
from tests.support.peer_cli import PeerCli
from tests.support.votes import SALT, allow_voting, propose_value, veto_proposal


def decisions(network: Network) -> list[dict[str, Any]]:
    homes = [(peer.home, peer.identity) for peer in network.peers.values()]
    found = read_history(network.memory, network.network, network.clock.wall_ms(), homes)
    assert found.problems == []
    return [row for row in found.rows if row["document"] == "decision"]


def approve(network: Network, of: str, scope: str) -> None:
    network.signing.sign(
        Decision(
            network=network.network,
            decision="approve",
            scope=scope,
            of=of,
            salt=SALT,
            at=network.clock.wall_ms(),
        )
    )


def test_whoever_could_vote_knows_the_proposal() -> None:
    network = make_network("core", "scout")
    allow_voting(network, "pace")
    network.run_rounds()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    veto_proposal(network, slow)
    (row,) = decisions(network)
    said = f"the proposal of core@lab.eu that pace be slow ({slow[:8]})"
    assert row["about"] == said
    assert row["says"] == f"denies for lab.eu; it is {said}"


def test_a_copy_under_another_name_is_told() -> None:
    """AUTH-13: it changes nothing; yet somebody put it there."""
    network = make_network("core", "scout")
    sign_halt(network.signing, "core@lab.eu", "")
    (order,) = network.list_files("orders")
    network.memory.write(f"orders/{'0' * 16}.json", network.read_file(order))
    (problem,) = read_history(network.memory, network.network, network.clock.wall_ms()).problems
    assert order in problem


def test_what_nobody_at_hand_knows_stays_a_hash() -> None:
    network = make_network("core", "scout")
    approve(network, "ab" * 32, "core@lab.eu")
    (row,) = decisions(network)
    assert (row["about"], row["says"]) == (None, "approves for core@lab.eu")
    assert row["details"] == [f"it is what has the hash {'ab' * 32}"]


def test_a_mailbox_and_the_asker_know_the_request(tmp_path: Path) -> None:
    """A steward's mailbox and the asker know it for good; a stranger's home knows no more."""
    office = Office(tmp_path)
    office.charter(tmp_path)
    id_ = office.core("share", "copper conducts", "--json", code=6).json["ids"][0]
    office.kay("tick", "--as", "kay")
    office.kay("approve", id_)
    office.core("tick")
    late = PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "lates")})
    late("join", str(office.share), "--name", "late")
    said = f"the request of core@lab to publish an item of kind insight to everybody ({id_[:8]})"
    for who, about in ((office.kay, said), (office.core, said), (late, None)):
        (row,) = [r for r in who("audit", "--json").json["history"] if r["document"] == "decision"]
        assert row["about"] == about
    assert f"; it is {said}" in office.kay("audit").stdout


def test_a_damaged_home_hides_no_history(tmp_path: Path) -> None:
    office = Office(tmp_path)
    for path in (tmp_path / "cores").rglob("home.db"):
        path.write_bytes(b"rust")
    network = office.made["network"]
    with open_network_homes(str(tmp_path / "cores"), network) as homes:
        assert homes == []

"""Tests for how `peer steward audit` describes the subject of a decision using local homes."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from peer.stewards.audit import open_network_homes, read_history
from soma_protocol.governance.documents import Decision
from tests.support.governance.two_homes import TwoHomeNetwork
from tests.support.governance.votes import SALT, propose_value, veto_proposal
from tests.support.network import Network, make_network, sign_halt
from tests.support.peer_cli import PeerCli


def list_decision_rows(network: Network) -> list[dict[str, Any]]:
    """Audit the network and return the rows of its decisions."""
    homes = [(peer.home, peer.identity) for peer in network.peers.values()]
    history = read_history(network.memory, network.network, network.clock.wall_ms(), homes)
    assert history.problems == []
    return [row for row in history.rows if row["document"] == "decision"]


def sign_approval(network: Network, request_hash: str, scope: str) -> None:
    """Sign an approval of a hash."""
    network.signing.sign(
        Decision(
            network=network.network,
            decision="approve",
            scope=scope,
            subject=request_hash,
            salt=SALT,
            at=network.clock.wall_ms(),
        )
    )


def test_audit_on_a_voters_machine_describes_the_content_of_a_vetoed_proposal() -> None:
    network = make_network("core", "scout")
    network.form_squad()
    network.run_rounds()
    slow = propose_value(network, "core", "slow")
    network.run_rounds()
    veto_proposal(network, slow)
    (row,) = list_decision_rows(network)
    description = f"the proposal by core@lab.eu to set pace to slow ({slow[:8]})"
    assert row["subject"] == description
    assert row["summary"] == f"denies a request for lab.eu; subject: {description}"


def test_audit_reports_document_copied_under_wrong_name() -> None:
    """AUTH-13."""
    network = make_network("core", "scout")
    sign_halt(network.signing, "core@lab.eu", "")
    (order,) = network.list_files("orders")
    network.memory.write(f"orders/{'0' * 16}.json", network.read_file(order))
    (problem,) = read_history(network.memory, network.network, network.clock.wall_ms()).problems
    assert order in problem


def test_audit_shows_only_a_hash_if_the_approved_request_is_unknown_locally() -> None:
    network = make_network("core", "scout")
    sign_approval(network, "ab" * 32, "core@lab.eu")
    (row,) = list_decision_rows(network)
    assert (row["subject"], row["summary"]) == (None, "approves a request for core@lab.eu")
    assert row["details"] == [f"subject: the request with hash {'ab' * 32}"]


@pytest.mark.integration
def test_audit_describes_request_only_in_homes_of_requester_and_steward(tmp_path: Path) -> None:

    office = TwoHomeNetwork(tmp_path)
    office.sign_test_policy(tmp_path)
    item_id = office.core("knowledge", "add", "copper conducts", "--json", code=6).json["ids"][0]
    office.kay("tick", "--as", "kay")
    office.kay("steward", "approve", item_id)
    office.core("tick")
    late = PeerCli(tmp_path, {"PEER_HOME": str(tmp_path / "lates")})
    late("join", str(office.share), "--name", "late")
    description = (
        f"the request by core@lab to publish an item of kind insight to all peers ({item_id[:8]})"
    )
    for cli, about in ((office.kay, description), (office.core, description), (late, None)):
        (row,) = [
            entry
            for entry in cli("steward", "audit", "--json").json["history"]
            if entry["document"] == "decision"
        ]
        assert row["subject"] == about
    assert f"; subject: {description}" in office.kay("steward", "audit").stdout


@pytest.mark.integration
def test_audit_skips_local_home_with_corrupt_database(tmp_path: Path) -> None:
    office = TwoHomeNetwork(tmp_path)
    for path in (tmp_path / "cores").rglob("home.db"):
        path.write_bytes(b"rust")
    network = office.created["network"]
    with open_network_homes(str(tmp_path / "cores"), network) as homes:
        assert homes == []

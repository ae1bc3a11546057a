"""Tests for the problem that a peer shows once its own key is revoked, retired or compromised."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.bus.mail.mailbox import Mailbox
from peer.home.storage import state_keys
from peer.home.storage.problems import Problem
from peer.interfaces.views.status import build_status
from peer.membership.stewards.delegation import revoke_key
from peer.trust.governance.refresh import refresh_documents
from tests.support import homes
from tests.support.network import CLUSTER, FIVE_PEERS, Network, make_network
from tests.support.peer_cli import make_network as make_cli_network


def list_lost_key_problems(network: Network, name: str = "smith") -> list[Problem]:
    """Return a peer's open problems about its own invalid key."""
    problems = homes.list_problems(network.peers[name])
    return [problem for problem in problems if problem.key == "revoked_key"]


def read_peer_folder(network: Network) -> dict[str, bytes]:
    """Return the content of smith's folder in the shared folder."""
    return {path: network.read_file(path) for path in network.list_files("peers/smith")}


@pytest.mark.integration
@pytest.mark.parametrize("how", ["revoked", "retired", "compromised"])
def test_invalid_key_pauses_peer_with_one_problem_until_new_key_is_admitted(how: str) -> None:
    """REKEY-5."""
    network = make_network(*FIVE_PEERS)
    if how == "revoked":
        revoke_key(network.signing, network.peers["smith"].signer.key, CLUSTER, "stolen")
    else:
        members = network.members()
        members["smith"] = dict.fromkeys(members["smith"], how)  # type: ignore[arg-type]
        network.sign_roster(members)
    before = read_peer_folder(network)
    network.clock.advance(60_000)
    assert network.tick("smith").state == "paused"
    (first,) = list_lost_key_problems(network)
    assert first.severity == "critical"
    assert ("retired" if how == "retired" else "compromised") in first.text
    assert "peer join --rekey --as smith" in first.remedy
    network.clock.advance(60_000)
    assert network.tick("smith").state == "paused"
    assert list_lost_key_problems(network) == [first]
    assert [row.kind for row in build_status(network.peers["smith"]).action_items] == [
        "revoked_key"
    ]
    assert read_peer_folder(network) == before
    network.run_rounds(1, only=[name for name in FIVE_PEERS if name != "smith"])
    assert all(
        list_lost_key_problems(network, name) == [] for name in FIVE_PEERS if name != "smith"
    )
    network.admit_next_key("smith", "retired" if how == "retired" else "compromised")
    network.run_rounds()
    assert list_lost_key_problems(network) == []
    assert network.tick("smith").state == "idle"


@pytest.mark.parametrize("how", ["revoked", "retired", "compromised"])
def test_senders_key_is_shown_as_retired_or_compromised_without_waiting_for_a_tick(
    how: str,
) -> None:
    """Ticks cache the effective roster's digest, and any new document clears it."""
    network = make_network("core", "smith")
    core = network.peers["core"]
    key = network.peers["smith"].signer.key

    def get_trust() -> str:
        return Mailbox(core.home, core.identity).get_key_trust(f"smith@{CLUSTER}", key)

    assert homes.get_value(core, state_keys.ROSTER_CACHE)
    assert get_trust() == "admitted"
    if how == "revoked":
        revoke_key(network.signing, key, CLUSTER, "stolen")
    else:
        members = network.members()
        members["smith"] = dict.fromkeys(members["smith"], how)  # type: ignore[arg-type]
        network.sign_roster(members)
    refresh_documents(core)
    assert homes.get_value(core, state_keys.ROSTER_CACHE) is None
    expected = "retired" if how == "retired" else "compromised"
    assert get_trust() == expected
    network.tick("core")
    assert bool(homes.get_value(core, state_keys.ROSTER_CACHE)) == (how != "revoked")
    assert get_trust() == expected


def test_peer_that_was_never_admitted_gets_no_lost_key_problem() -> None:
    network = make_network("core", "scout")
    network.add_peer("late")
    assert network.tick("late").state == "paused"
    assert list_lost_key_problems(network, "late") == []


@pytest.mark.integration
def test_revoked_key_is_reported_by_tick_attention_and_status(tmp_path: Path) -> None:
    """REKEY-5."""
    peer = make_cli_network(tmp_path)
    peer("member", "revoke", "core", "--reason", "stolen")
    result = peer("tick", "--as", "core", code=6)
    assert "compromised" in result.stderr
    output = peer("status", "attention", "--as", "core").stdout
    assert "compromised" in output
    assert "peer join --rekey --as core" in output
    assert "compromised" in peer("status", "--as", "core").stdout
    (row,) = peer("status", "attention", "--as", "core", "--json").json
    assert row["kind"] == "revoked_key"

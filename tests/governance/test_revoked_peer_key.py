"""A peer whose key counts no more: a person hears it from escalations and status, once."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.governance.refresh import refresh_documents
from peer.mail.mailbox import Mailbox
from peer.stewards.delegation import revoke_key
from peer.storage.notices import StoredNotice
from peer.views.status import build_status
from tests.support import homes
from tests.support.network import CLUSTER, FIVE_PEERS, Network, make_network
from tests.support.peer_cli import make_network as typed


def told(network: Network, name: str = "smith") -> list[StoredNotice]:
    concerns = homes.list_notices(network.peers[name])
    return [one for one in concerns if one.key == "lost-key"]


def written(network: Network) -> dict[str, bytes]:
    """What lies in its folder."""
    return {path: network.read_file(path) for path in network.list_files("peers/smith")}


@pytest.mark.parametrize("how", ["revoked", "retired", "compromised"])
def test_it_is_told_once_and_until_a_key_counts(how: str) -> None:
    """REKEY-5: nothing is written to the share under it meanwhile."""
    network = make_network(*FIVE_PEERS)
    if how == "revoked":
        revoke_key(network.signing, network.peers["smith"].signer.key, CLUSTER, "stolen")
    else:
        members = network.members()
        members["smith"] = dict.fromkeys(members["smith"], how)  # type: ignore[arg-type]
        network.sign_roster(members)
    before = written(network)
    network.clock.advance(60_000)
    assert network.tick("smith").state == "paused"
    (first,) = told(network)
    assert first.level == "human"
    assert ("retired" if how == "retired" else "compromised") in first.text
    assert "peer rekey --as smith" in first.fix
    network.clock.advance(60_000)
    assert network.tick("smith").state == "paused"
    assert told(network) == [first]
    assert [row.key for row in build_status(network.peers["smith"]).concerns] == ["lost-key"]
    assert written(network) == before
    network.run_rounds(1, only=[name for name in FIVE_PEERS if name != "smith"])
    assert all(told(network, name) == [] for name in FIVE_PEERS if name != "smith")
    network.admit_next_key("smith", "retired" if how == "retired" else "compromised")
    network.run_rounds()
    assert told(network) == []
    assert network.tick("smith").state == "idle"


@pytest.mark.parametrize("how", ["revoked", "retired", "compromised"])
def test_who_shows_messages_knows_it_before_and_after_the_next_tick(how: str) -> None:
    """Ticks note the roster in force, and whatever changes a document forgets that."""
    network = make_network("core", "smith")
    core = network.peers["core"]
    key = network.peers["smith"].signer.key

    def shown() -> str:
        return Mailbox(core.home, core.identity).get_key_trust(f"smith@{CLUSTER}", key)

    assert homes.get_text(core, "roster")
    assert shown() == "admitted"
    if how == "revoked":
        revoke_key(network.signing, key, CLUSTER, "stolen")
    else:
        members = network.members()
        members["smith"] = dict.fromkeys(members["smith"], how)  # type: ignore[arg-type]
        network.sign_roster(members)
    refresh_documents(core)
    assert homes.get_text(core, "roster") is None
    expected = "retired" if how == "retired" else "compromised"
    assert shown() == expected
    network.tick("core")
    assert bool(homes.get_text(core, "roster")) == (how != "revoked")
    assert shown() == expected


def test_a_newcomer_is_told_nothing_of_a_key_that_never_counted() -> None:
    network = make_network("core", "scout")
    network.add_peer("late")
    assert network.tick("late").state == "paused"
    assert told(network, "late") == []


def test_it_stands_among_the_escalations_as_they_are_typed(tmp_path: Path) -> None:
    """REKEY-5: beside the exit code of the tick."""
    peer = typed(tmp_path)
    peer("revoke", "core", "--because", "stolen")
    said = peer("tick", "--as", "core", code=6)
    assert "compromised" in said.stderr
    shown = peer("attention", "--as", "core").stdout
    assert "the key of this home is compromised, as a steward said" in shown
    assert "peer rekey --as core" in shown
    assert "the key of this home is compromised" in peer("status", "--as", "core").stdout
    (row,) = peer("attention", "--as", "core", "--json").json
    assert row["key"] == "lost-key"

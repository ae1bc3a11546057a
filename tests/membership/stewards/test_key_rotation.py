"""Tests that exactly the members and stewards of a cluster can read what it writes."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest

from peer.home.encryption.keyring import find_cluster_key, find_member_key, get_writing_key
from peer.interfaces.views.action_items import list_action_items
from peer.membership.join import leave_network
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.delegation import (
    RootChange,
    delegate_roles,
    revoke_key,
    sign_next_root,
)
from peer.membership.stewards.key_rotation import rotate_cluster_key
from soma_protocol import canonical
from soma_protocol.encrypted_fields import read_field_key_id
from soma_protocol.errors import UnknownKeyError
from soma_protocol.file_encryption import FileKey
from soma_protocol.governance.documents import KeyState
from soma_registry import layout
from tests.simulation.simulator.drive import Killed
from tests.support.faulty_share import Fault, FaultyShare
from tests.support.governance.stewards import Stewards, get_path_and_digest
from tests.support.network import CLUSTER, Network, load_cluster_keys


@pytest.fixture
def stewards() -> Stewards:
    return Stewards(Network(("core", "scout", "smith"), encrypted=True))


def read_key(stewards: Stewards, name: str = "core") -> FileKey:
    """Tick all peers, and return the key with which one of them writes."""
    stewards.tick()
    key = get_writing_key(stewards.network.peers[name])
    assert key is not None
    return key


def can_open(stewards: Stewards, name: str, key: FileKey) -> bool:
    """Return whether a peer or steward can obtain a key from the published rosters."""
    if name in stewards.network.peers:
        return find_cluster_key(stewards.network.peers[name], key.id) == key
    catalog = stewards.signing(name).load_catalog()
    return key in load_cluster_keys(catalog, CLUSTER, [stewards.keys[name]]).values()


def admit(stewards: Stewards, name: str, steward: str = "kay") -> None:
    stewards.network.add_peer(name)
    admit_peer(stewards.signing(steward), name, None, reuse=False, confirm=lambda _: True)


def revoke_smith(stewards: Stewards, steward: str = "kay") -> list[str]:
    """Revoke a member, and return the steward's warnings."""
    signing = stewards.signing(steward)
    revoke_key(signing, stewards.network.peers["smith"].signer.key, CLUSTER, "")
    return signing.key_warnings


def list_subjects(stewards: Stewards, kind: str = "cluster_key", name: str = "core") -> list[str]:
    items = list_action_items(stewards.network.peers[name], offline=True)
    return [item.subject for item in items if item.kind == kind]


def test_revoked_member_lacks_the_new_key_and_newcomer_has_both(stewards: Stewards) -> None:
    """KEY-1, KEY-4, KEY-5."""
    first = read_key(stewards)
    assert revoke_smith(stewards) == []
    second = read_key(stewards)
    assert not can_open(stewards, "smith", second)
    assert get_writing_key(stewards.network.peers["smith"]) is None
    assert find_member_key(stewards.network.peers["core"], "smith") is None
    admit(stewards, "nova")
    assert read_key(stewards, "nova") == second
    assert can_open(stewards, "nova", first)


def test_revoked_home_reads_no_new_file_and_newcomer_reads_the_history(stewards: Stewards) -> None:
    network = stewards.network
    smith = network.peers["smith"]
    network.send("core", "all", "before")
    stewards.tick()
    [old_page] = network.list_files("peers/core/outbox/feed")
    revoke_smith(stewards)
    stewards.tick()
    old_paths = set(network.list_files())
    network.send("core", "all", "after")
    network.send("core", "scout", "direct")
    stewards.tick()

    assert b"before" in smith.share.read(old_page, 1 << 20)
    new_paths = set(network.list_files()) - old_paths
    assert new_paths & set(network.list_files("peers/core/outbox/feed"))
    for path in new_paths:
        with pytest.raises(UnknownKeyError):
            smith.share.read(path, 1 << 20)
    heartbeat = canonical.decode(network.read_file(layout.heartbeat_path("core")))
    assert find_cluster_key(smith, read_field_key_id(heartbeat["signed"]["encrypted"])) is None

    admit(stewards, "nova")
    network.run_rounds(2, only=["core", "nova"])
    assert network.processed("nova") == ["core: after", "core: before"]


def test_repeated_revocation_signs_no_further_roster(stewards: Stewards) -> None:
    revoke_smith(stewards)
    before = stewards.network.list_files("charter")
    revoke_smith(stewards)
    assert stewards.network.list_files("charter") == before


@pytest.mark.parametrize("state", ["retired", "compromised"])
def test_new_member_key_replaces_the_cluster_key(stewards: Stewards, state: KeyState) -> None:
    """KEY-5."""
    first = read_key(stewards)
    stewards.network.admit_next_key("core", state)
    assert read_key(stewards) != first
    assert can_open(stewards, "core", first)


def test_writers_hold_back_if_the_revoker_may_not_sign_rosters(stewards: Stewards) -> None:
    """KEY-6."""
    network = stewards.network
    delegate_roles(stewards.signing("kay"), "*", {"max": stewards.keys["max"].key}, ["revocation"])
    assert len(revoke_smith(stewards, "max")) == 1
    stewards.tick()
    assert list_subjects(stewards) == ["removed_holder"]
    network.send("core", "all", "post")
    network.send("core", "scout", "direct")
    stewards.tick()
    assert network.processed("scout") == ["core: direct"]
    rotate_cluster_key(stewards.signing("kay"))
    network.run_rounds(2)
    assert network.processed("scout") == ["core: direct", "core: post"]
    assert list_subjects(stewards) == []


def test_writer_holds_back_once_a_heartbeat_proves_a_hidden_removal(stewards: Stewards) -> None:
    """KEY-6."""
    network = stewards.network
    stewards.tick()
    before = set(network.list_files())
    revoke_smith(stewards)
    hidden = set(network.list_files()) - before
    network.run_rounds(only=["scout"])
    for path in hidden:
        network.memory.remove(path)
    network.tick("core")
    assert list_subjects(stewards) == ["withheld_document"]
    stewards.tick()
    assert not can_open(stewards, "smith", read_key(stewards))


@pytest.mark.integration
def test_kill_at_any_write_of_a_revocation_loses_no_message(stewards: Stewards) -> None:
    stewards.tick()
    for position in count(1):
        trial = Stewards(stewards.network.copy())
        network = trial.network
        network.send("core", "all", "before")
        kay = trial.signing("kay")
        kay.share = share = FaultyShare(
            network.memory, [Fault(name="kill_torn", op="place", at=position)]
        )
        with suppress(Killed):
            revoke_key(kay, network.peers["smith"].signer.key, CLUSTER, "")
        network.run_rounds(only=["core"])
        network.send("core", "all", "during")
        revoke_smith(trial)
        network.run_rounds(2)
        assert network.processed("scout") == ["core: before", "core: during"]
        assert not can_open(trial, "smith", read_key(trial))
        if not share.injected:
            assert position > 2
            break


@pytest.mark.costly
@pytest.mark.parametrize("how", ["root", "withdrawal", "revocation", "reset"])
def test_removed_steward_lacks_the_new_key_and_history_survives(
    stewards: Stewards, how: str
) -> None:
    """KEY-3, KEY-4, KEY-5."""
    kay = stewards.signing("kay")
    appointed = {"max": stewards.keys["max"].key}
    if how == "root":
        sign_next_root(kay, RootChange(add=appointed))
    else:
        delegate_roles(kay, "*", appointed, ["roster"])
    first = read_key(stewards)
    assert can_open(stewards, "max", first)
    rotate_cluster_key(stewards.signing("max"))
    second = read_key(stewards)
    if how == "root":
        sign_next_root(kay, RootChange(remove=["max"]))
    elif how == "withdrawal":
        delegate_roles(kay, "*", {}, ())
    elif how == "revocation":
        revoke_key(kay, appointed["max"], "*", "")
    else:
        stewards.reset(kay)
    third = read_key(stewards)
    assert third not in (first, second)
    assert not can_open(stewards, "max", third)
    admit(stewards, "nova")
    stewards.tick()
    assert all(can_open(stewards, "nova", key) for key in (first, second, third))


def test_removed_steward_who_omitted_its_own_box_counts_as_a_holder(stewards: Stewards) -> None:
    """KEY-5."""
    roster = stewards.roster(without="smith")
    stewards.rotate(("kay", "max"), "kay")
    stewards.sign(roster, "max")
    chosen = read_key(stewards)
    sign_next_root(stewards.signing("kay"), RootChange(remove=["max"]))
    assert read_key(stewards) != chosen


def test_only_steward_keeps_the_history_after_changing_keys(stewards: Stewards) -> None:
    first = read_key(stewards)
    successor = stewards.keys["fay"]
    sign_next_root(stewards.signing("kay"), RootChange(add={"kay": successor.key}), successor)
    assert not can_open(stewards, "kay", read_key(stewards))
    assert can_open(stewards, "fay", first)


def test_expired_delegation_stops_no_writer_but_the_next_roster_rotates(stewards: Stewards) -> None:
    """KEY-6."""
    until = stewards.network.clock.wall_ms() + 1
    appointed = {"max": stewards.keys["max"].key}
    delegate_roles(stewards.signing("kay"), "*", appointed, ["order"], until=until)
    stewards.tick(minutes=3 * 24 * 60)
    assert can_open(stewards, "max", read_key(stewards))
    admit(stewards, "nova")
    assert not can_open(stewards, "max", read_key(stewards))


@pytest.mark.costly
def test_roster_after_a_conflict_lists_the_keys_of_both_versions(stewards: Stewards) -> None:
    """KEY-4."""
    network = stewards.network
    rivals = [stewards.sign_to_bytes(stewards.roster(without="smith"), "kay") for _ in range(2)]
    keys = []
    for data in sorted(rivals, key=lambda data: get_path_and_digest(data)[1], reverse=True):
        stewards.publish(data)
        keys.append(read_key(stewards))
    assert keys[0] != keys[1]
    assert can_open(stewards, "scout", keys[0])
    admit(stewards, "nova")
    network.tick("nova")
    assert all(can_open(stewards, "nova", key) for key in keys)


def test_steward_restores_the_history_that_a_steward_without_a_box_omitted(
    stewards: Stewards,
) -> None:
    """KEY-4."""
    first = read_key(stewards)
    stewards.sign(stewards.delegation("*", "max"), "kay")
    admit(stewards, "nova", "max")
    assert read_key(stewards, "nova") != first
    rotate_cluster_key(stewards.signing("kay"))
    stewards.tick()
    assert can_open(stewards, "nova", first)


def test_roster_without_a_key_stops_the_writers(stewards: Stewards) -> None:
    """KEY-6."""
    stewards.sign(replace(stewards.roster(), cluster_key=None), "kay")
    stewards.tick()
    assert list_subjects(stewards) == ["no_box"]


def test_steward_is_told_to_revoke_a_member_that_left(stewards: Stewards) -> None:
    stewards.network.add_mailboxes("kay")
    stewards.tick()
    leave_network(stewards.network.peers["smith"])
    stewards.tick()
    assert list_subjects(stewards, "departed_member", "kay") == ["smith"]
    revoke_smith(stewards)
    stewards.tick()
    assert list_subjects(stewards, "departed_member", "kay") == []


@pytest.mark.parametrize("name", ["nova", "orion", "pluto", "rhea"])  # Either roster may win.
def test_rotation_keeps_a_concurrent_admission(stewards: Stewards, name: str) -> None:
    stewards.network.add_peer(name)
    rival = stewards.sign_to_bytes(stewards.roster(name), "kay")
    previews: list[list[str]] = []

    def publish_rival(lines: list[str]) -> None:
        previews.append(lines)
        if len(previews) == 2:  # The revocation is signed, and its roster is drafted.
            stewards.publish(rival)

    kay = stewards.signing("kay")
    kay.show = publish_rival
    revoke_key(kay, stewards.network.peers["smith"].signer.key, CLUSTER, "")
    assert not can_open(stewards, "smith", read_key(stewards, name))

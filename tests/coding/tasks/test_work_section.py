"""The section `work` of heartbeats, and how tasks cope while it cannot be read."""

from __future__ import annotations

import pytest

from peer.coding.tasks.lifecycle.leases import get_advertised_capacity
from peer.coding.tasks.progress.machines import find_absence
from peer.home.config.settings import build_settings
from soma_protocol import canonical
from soma_protocol.encrypted_fields import (
    PUBLIC_FIELDS,
)
from soma_protocol.governance.documents import Revocation
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.peer_documents import HEARTBEAT
from soma_protocol.signing import sign_envelope
from soma_registry import layout, peer_folder
from tests.support import homes
from tests.support.heartbeats import sign_heartbeat
from tests.support.network import Network, get_document_path, hide_path, make_network
from tests.support.pushes import PushCounter
from tests.support.tasks.squad import WORKERS, Squad


@pytest.fixture
def network() -> Network:
    network = make_network("core", "scout", "mallory")
    network.run_rounds()
    return network


def remove_member(network: Network, name: str) -> StewardDocument:
    return network.sign_roster(
        network.members() | {name: {network.peers[name].signer.key: "compromised"}}
    )


@pytest.mark.integration
def test_unfinished_rotation_expires_no_lease_and_causes_no_failover() -> None:
    """HB-9, HB-10."""
    squad = Squad()
    network = squad.network
    task = squad.submit("paint", on="first")
    squad.tick("scout")  # The worker has not listed the lease in any readable heartbeat.
    before = squad.get(task, "scout")
    assert before.state == "running"
    key = squad["kay"].signer.key
    revocation = Revocation(network=network.network, scope="*", key=key, at=network.clock.wall)
    network.signing.place(network.signing.sign_unpublished(revocation))
    squad.tick(*WORKERS, minutes=35)
    signed = canonical.decode(network.read_file(layout.heartbeat_path("first")))["signed"]
    assert signed.keys() <= PUBLIC_FIELDS - {"encrypted"}
    after = squad.get(task, "scout")
    assert (after.state, after.lease_id) == ("running", before.lease_id)
    assert squad.list_coordinators(task) == ["scout"]
    remove_member(network, "kay")
    assert squad.work(*WORKERS, minutes=3) == ["paint"]


@pytest.mark.parametrize("is_rotating", [False, True])
def test_unchanged_private_fields_cause_no_push(network: Network, is_rotating: bool) -> None:
    """GIT-9."""
    network.peers["scout"].settings = build_settings({"work.worker": "yes"})
    if is_rotating:
        key = network.peers["mallory"].signer.key
        revocation = Revocation(network=network.network, scope="*", key=key, at=network.clock.wall)
        network.signing.place(network.signing.sign_unpublished(revocation))
    network.tick("scout")
    assert ("work" in network.read_heartbeat("scout")) != is_rotating
    remote = PushCounter(network)
    for _ in range(3):
        network.clock.advance(10_000)
        network.tick_on_current_share("scout")
    assert remote.pushes == []


def test_capacity_is_unknown_until_its_key_arrives(network: Network) -> None:
    """HB-10."""
    core = network.peers["core"]
    roster = remove_member(network, "mallory")
    network.tick("scout")
    fields = network.read_heartbeat("scout") | {"seq": 99, "work": {"free_slots": 3}}
    data = sign_heartbeat(network.peers["scout"], fields)
    peer_folder.write_heartbeat(network.memory, "scout", data)
    network.tick("core", hide_path(get_document_path(roster)))
    absence = find_absence(core, "scout")
    assert absence is not None
    assert absence.state == "unknown"
    network.tick("core")
    assert find_absence(core, "scout") is None
    assert get_advertised_capacity(homes.get_neighbours(core)["scout"]).free_slots == 3


@pytest.mark.parametrize("is_encrypted", [False, True])
def test_heartbeat_with_plain_or_invalid_capacity_is_quarantined(
    network: Network, is_encrypted: bool
) -> None:
    """HB-1, HB-9."""
    scout = network.peers["scout"]
    fields = network.read_heartbeat("scout") | {"seq": 99}
    public = {name: fields[name] for name in PUBLIC_FIELDS & fields.keys()}
    if is_encrypted:
        data = sign_heartbeat(scout, public | {"work": {"free_slots": -1}})
    else:
        data = sign_envelope(HEARTBEAT, public | {"work": {"free_slots": 1}}, [scout.signer])
    peer_folder.write_heartbeat(network.memory, "scout", data)
    [problem] = network.tick("core").problems
    assert ("HB-1" if is_encrypted else "HB-9") in problem

"""The private fields of heartbeats, and how peers cope while they cannot read them."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.delivery import spending, write_heartbeat
from peer.bus.delivery.read_heartbeats import read_member_heartbeats
from peer.home.encryption.keyring import get_writing_key
from peer.home.tick_report import TickReport
from peer.trust.governance.authorization import get_authorization
from soma_protocol import canonical, limits
from soma_protocol.encrypted_fields import (
    PUBLIC_FIELDS,
    build_heartbeat_context,
    encrypt_fields,
    encrypt_heartbeat,
    measure_free_bytes,
)
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.peer_documents import HEARTBEAT, sign_peer_document
from soma_protocol.records import replace
from soma_protocol.signing import sign_envelope
from soma_registry import layout, peer_folder
from tests.support import homes
from tests.support.heartbeats import sign_heartbeat
from tests.support.network import Network, get_document_path, hide_path, make_network

AGENT = {"state": "idle", "role": "merger"}


@pytest.fixture
def network() -> Network:
    network = make_network("core", "scout", "mallory")
    network.run_rounds()
    return network


def get_signed_fields(network: Network, name: str = "scout") -> dict[str, Any]:
    signed: dict[str, Any] = canonical.decode(network.read_file(layout.heartbeat_path(name)))[
        "signed"
    ]
    return signed


def publish(network: Network, **changes: Any) -> None:
    fields = network.read_heartbeat("scout")
    data = sign_heartbeat(network.peers["scout"], fields | {"seq": fields["seq"] + 1} | changes)
    peer_folder.write_heartbeat(network.memory, "scout", data)


def publish_unencrypted(network: Network, **changes: Any) -> None:
    fields = get_signed_fields(network) | {"seq": 99} | changes
    data = sign_envelope(HEARTBEAT, fields, [network.peers["scout"].signer])
    peer_folder.write_heartbeat(network.memory, "scout", data)


def remove_member(network: Network, name: str) -> StewardDocument:
    return network.sign_roster(
        network.members() | {name: {network.peers[name].signer.key: "compromised"}}
    )


def get_role(network: Network) -> str:
    status = homes.get_neighbours(network.peers["core"])["scout"].agent
    return str(canonical.decode(status.encode())["role"]) if status else ""


def test_heartbeat_shows_only_public_fields_and_a_padded_size(network: Network) -> None:
    """HB-9, FIELD-1."""
    idle = get_signed_fields(network)
    assert idle.keys() <= PUBLIC_FIELDS
    publish(network, agent=AGENT)
    assert len(get_signed_fields(network)["encrypted"]) == len(idle["encrypted"])
    network.tick("core")
    assert get_role(network) == "merger"


def test_heartbeat_with_plain_or_copied_private_fields_is_quarantined(network: Network) -> None:
    """HB-9."""
    publish_unencrypted(network, agent=AGENT)
    assert network.tick("core").quarantined == 1
    publish_unencrypted(
        network, agent=None, encrypted=get_signed_fields(network, "core")["encrypted"]
    )
    assert network.tick("core").quarantined == 1
    assert homes.get_neighbours(network.peers["core"])["scout"].seq < 99


def test_encrypted_field_cannot_override_public_fields(network: Network) -> None:
    """HB-9."""
    scout = network.peers["scout"]
    key = get_writing_key(scout)
    assert key is not None
    context = build_heartbeat_context(network.network, scout.address)
    publish_unencrypted(
        network, encrypted=encrypt_fields(key, context, {"lifecycle": "left", "seq": 500})
    )
    network.tick("core")
    row = homes.get_neighbours(network.peers["core"])["scout"]
    assert (row.lifecycle, row.seq) == ("idle", 99)


def test_heartbeat_is_read_again_when_its_key_arrives_but_does_not_count_as_new(
    network: Network,
) -> None:
    """HB-10."""
    core = network.peers["core"]
    roster = remove_member(network, "mallory")
    network.tick("scout")
    publish(network, agent=AGENT)
    assert network.tick("core", hide_path(get_document_path(roster))).quarantined == 0
    before = homes.get_neighbours(core)["scout"]
    assert (before.state, get_role(network)) == ("alive", "")
    network.clock.advance(60_000)
    network.tick("core")
    assert get_role(network) == "merger"
    assert homes.get_neighbours(core)["scout"].seen_wall_ms == before.seen_wall_ms


def test_heartbeat_that_announces_its_own_key_is_decrypted_at_once(network: Network) -> None:
    """HB-10."""
    core = network.peers["core"]
    remove_member(network, "mallory")
    network.tick("scout")
    publish(network, agent=AGENT)
    read_member_heartbeats(core, get_authorization(core), TickReport("core"))
    assert get_role(network) == "merger"


def test_omitted_private_fields_keep_the_last_known_spending_and_role(network: Network) -> None:
    """HB-10."""
    publish(network, agent=AGENT, spending={"entries": [[network.clock.wall, 0, 7, 9, 1, 0]]})
    network.tick("core")
    publish_unencrypted(network, encrypted=None)
    network.tick("core")
    [usage] = spending.list_remote_usage(network.peers["core"], "scout", 0)
    assert (usage.tokens, get_role(network)) == (7, "merger")


@pytest.mark.parametrize("is_encrypted", [True, False])
@pytest.mark.parametrize("public_bytes", [0, 1, 777, 40_000])
def test_measured_room_in_a_heartbeat_is_exact(
    network: Network, public_bytes: int, is_encrypted: bool
) -> None:
    """SESS-21."""
    scout = network.peers["scout"]
    heartbeat = write_heartbeat.build_heartbeat(scout, "idle", 1, halted=False)
    heartbeat = replace(heartbeat, heads=({"a": "x" * public_bytes},), witnessed_header={"a": ""})

    def sign_with(extra_bytes: int) -> bytes:
        grown = replace(heartbeat, witnessed_header={"a": "x" * extra_bytes})
        if is_encrypted:
            grown = encrypt_heartbeat(grown, get_writing_key(scout))
        return sign_peer_document(grown, scout.signer)

    free_bytes = measure_free_bytes(heartbeat, is_encrypted=is_encrypted)
    assert len(sign_with(free_bytes)) <= limits.document_bytes_max
    with pytest.raises(ValueError, match="limit"):
        sign_with(free_bytes + 1)

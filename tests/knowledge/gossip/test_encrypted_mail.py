"""End-to-end encryption of mail between clusters, against hostile bridges and hosts."""

from __future__ import annotations

from typing import Any

import pytest

from peer.bus.mail.attachments import AttachmentSource, join_attachments
from peer.bus.mail.pending import list_pending_messages
from peer.home.item_kinds import load_stored_item
from soma_protocol import canonical
from soma_protocol.messages import Relay
from soma_protocol.records import replace
from tests.support import homes
from tests.support.links import (
    add_bridge,
    make_linked_clusters,
    read_inbox,
    read_inbox_texts,
    revoke_key,
    run_all_rounds,
)
from tests.support.network import Network

pytestmark = pytest.mark.integration

FILES = [AttachmentSource("CANARY.txt", lambda: [b"CANARY content"])]


def get_last_relay(lab: Network) -> Relay:
    """Return the latest relay that ada has given to the bridge."""
    page = canonical.decode(homes.list_pages(lab.peers["ada"], "to-eu@lab")[-1].data)
    body = load_stored_item(canonical.encode(page["items"][-1]), understood=True).body
    assert isinstance(body, Relay)
    return body


@pytest.mark.parametrize("encrypted", [True, False])
def test_bridges_and_hosts_learn_no_text_file_name_or_file_key(encrypted: bool) -> None:
    """LINK-30."""
    [lab] = make_linked_clusters("lab")
    region = Network(("core",), cluster="eu", seed=2, encrypted=encrypted)
    region.clock = lab.clock
    add_bridge(lab, region)
    run_all_rounds([lab, region], 2)
    lab.send("ada", "core@eu", "CANARY text", files=FILES)
    exposed = b""
    for network, name in ((lab, "to-eu"), (region, "to-lab")):
        network.tick(name)
        exposed += homes.serialize_database(network.peers[name])
        exposed += b"".join(map(network.read_file, network.list_files()))
    run_all_rounds([lab, region], 1)
    core = region.peers["core"]
    [message] = read_inbox(core)
    [file] = load_stored_item(homes.get_message(core, message.id).data, True).head.attachments
    assert (message.text, message.encrypted) == ("CANARY text", True)
    assert join_attachments(core, [file]) == b"CANARY content"
    assert file.sha256.encode() in exposed
    assert b"CANARY" not in exposed
    assert str(file.key).encode() not in exposed


@pytest.mark.parametrize("clusters", [("lab", "eu", "plant"), ("lab", "eu", "us", "plant")])
def test_first_message_to_a_distant_peer_waits_for_its_key(clusters: tuple[str, ...]) -> None:
    """LINK-31."""
    lab, *_, plant = networks = make_linked_clusters(*clusters)
    [item_id] = lab.send("ada", "core@plant", "CANARY").ids
    assert "CANARY" not in repr(get_last_relay(lab))
    pending = {message.id: message for message in list_pending_messages(lab.peers["ada"])}
    assert item_id in pending
    run_all_rounds(networks, 18)
    assert read_inbox_texts(plant.peers["core"]) == ["CANARY"]
    assert homes.count_open_pages(lab.peers["ada"], "core@plant") == 0
    assert not [name for network in networks for name in network.peers if network.quarantined(name)]


def test_message_for_a_lost_key_of_a_distant_peer_is_encrypted_again() -> None:
    """LINK-31."""
    lab, _, plant = networks = make_linked_clusters("lab", "eu", "plant")
    lab.send("ada", "core@plant", "first")
    run_all_rounds(networks, 12)
    lab.send("ada", "core@plant", "second")
    plant.rekey("core")
    run_all_rounds(networks, 10)
    assert read_inbox_texts(plant.peers["core"]) == ["first", "second"]


def test_nothing_is_encrypted_for_a_revoked_remote_key() -> None:
    """LINK-30."""
    lab, region = networks = make_linked_clusters("lab", "eu")
    lab.send("ada", "core@eu", "first")
    run_all_rounds(networks, 5)
    revoke_key(region, region.peers["core"].signer.key)
    region.tick("to-lab")
    lab.tick("to-eu")
    lab.send("ada", "core@eu", "second")
    mail = get_last_relay(lab).mail
    assert mail is not None
    assert mail.ciphertext is None


@pytest.mark.parametrize(
    ("changes", "rule"),
    [
        ({"item_kind": "alert"}, "LINK-30"),
        ({"item_kind": None}, "LINK-30"),
        ({"ciphertext": "AAAA"}, "CRYPT-2"),
        ({}, "ATT-2"),
    ],
)
def test_relabelled_damaged_or_incomplete_mail_is_quarantined_and_arrives_later(
    changes: dict[str, Any], rule: str
) -> None:
    """LINK-30, ATT-2: a false label would evade the policy that bridges enforce."""
    lab, region = networks = make_linked_clusters("lab", "eu")
    run_all_rounds(networks, 1)
    lab.send("ada", "core@eu", "hello", files=FILES)
    relay = get_last_relay(lab)
    assert relay.mail is not None
    region.send("to-lab", "core", replace(relay, mail=replace(relay.mail, **changes)))
    region.tick("core")
    assert region.quarantine_rules("core") == {rule}
    assert read_inbox_texts(region.peers["core"]) == []
    run_all_rounds(networks, 2)
    assert read_inbox_texts(region.peers["core"]) == ["hello"]


def test_largest_message_with_most_attachments_crosses_two_bridges() -> None:
    lab, _, plant = networks = make_linked_clusters("lab", "eu", "plant")
    lab.send("ada", "core@plant", "x" * 42_300, files=FILES * 16)
    run_all_rounds(networks, 8)
    assert len(read_inbox(plant.peers["core"])) == 1

"""Tests of the boxes and former keys in a roster."""

from __future__ import annotations

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import canonical, limits, wire
from soma_protocol.file_encryption import DecryptionKey, derive_decryption_key, make_cluster_key
from soma_protocol.governance.cluster_keys import (
    build_cluster_key,
    format_key_id,
    open_box,
    open_earlier_keys,
    seal_box,
)
from soma_protocol.governance.documents import Member, MemberKey, Roster
from soma_protocol.governance.verify import sign_document
from soma_protocol.signing import Signer, convert_to_x25519

NETWORK = "a" * 64
KEY = make_cluster_key(b"k" * 32)
HOLDER = DecryptionKey(b"h" * 32)
ROSTER = Roster(network=NETWORK, cluster="lab", version=1, at=0)


def test_box_opens_only_for_its_holder_cluster_and_key_id() -> None:
    """KEY-2."""
    box = seal_box(KEY, NETWORK, "lab", HOLDER.key)
    key_id = format_key_id(KEY)
    assert open_box(box, key_id, NETWORK, "lab", [HOLDER]) == KEY
    assert open_box(box, key_id, NETWORK, "lab", [DecryptionKey(b"x" * 32)]) is None
    assert open_box(box, key_id, NETWORK, "ops", [HOLDER]) is None
    assert open_box(box, "0" * 64, NETWORK, "lab", [HOLDER]) is None
    assert open_box("A" * len(box), key_id, NETWORK, "lab", [HOLDER]) is None


@given(st.binary(min_size=32, max_size=32))
def test_converted_public_key_matches_the_converted_private_key(seed: bytes) -> None:
    """KEY-3."""
    signer = Signer(seed)
    assert convert_to_x25519(signer.key) == DecryptionKey(signer.derive_x25519_secret()).key


def test_recipient_with_a_small_order_key_gets_no_box() -> None:
    field = build_cluster_key(ROSTER, [KEY], {"weak": "A" * 43, "sound": HOLDER.key})
    assert [entry.key for entry in field.boxes] == ["sound"]


@pytest.mark.parametrize("earlier", ["", "A", "A" * 200])
def test_damaged_list_of_former_keys_counts_as_empty(earlier: str) -> None:
    field = replace(build_cluster_key(ROSTER, [KEY], {}), earlier=earlier)
    assert open_earlier_keys(replace(ROSTER, cluster_key=field), KEY) == []


@pytest.mark.integration
def test_largest_cluster_fits_a_roster() -> None:
    signers = [Signer(index.to_bytes(32, "big")) for index in range(limits.members_max)]
    pairs = [(signer.key, derive_decryption_key(signer).key) for signer in signers]
    keys = [
        make_cluster_key(index.to_bytes(32, "big")) for index in range(2 * limits.former_keys_max)
    ]
    members = tuple(
        Member(name=f"m{index:031}", keys=(MemberKey(key=key, encryption=encryption),))
        for index, (key, encryption) in enumerate(pairs)
    )
    field = build_cluster_key(ROSTER, keys, dict(pairs))
    data = sign_document(replace(ROSTER, members=members, cluster_key=field), NETWORK, signers[0])
    roster = wire.validate(Roster, canonical.encode(canonical.decode(data)["signed"]), "AUTH-1")
    assert len(open_earlier_keys(roster, keys[0])) == limits.former_keys_max
    assert len(data) < 0.6 * limits.steward_bytes_max

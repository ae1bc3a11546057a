"""The marker file of a shared folder: a self-verifying root plus unsigned hints."""

from __future__ import annotations

from typing import Any

import pytest

from soma_protocol.canonical import decode, encode
from soma_protocol.errors import RuleError
from soma_protocol.governance.verify import build_marker, verify_marker
from tests.support.samples import (
    CHARTER_DATA,
    CLUSTER,
    DEPUTY,
    MARKER_DATA,
    NETWORK,
    OTHER_NETWORK,
    ROOT,
    ROOT_DATA,
)

MARKER = decode(MARKER_DATA)
FOREIGN = {"key": DEPUTY.key, "sig": "A" * 86}


def get_broken_rule(data: bytes, network: str | None = NETWORK) -> str:
    with pytest.raises(RuleError) as caught:
        verify_marker(data, network)
    return caught.value.rule


def test_network_id_file_round_trips_without_changing_the_embedded_root_document() -> None:
    """ROOT-4: the root's hash is the network id, so its bytes must not change."""
    for network in (None, NETWORK):
        cluster, document = verify_marker(build_marker(CLUSTER, ROOT_DATA), network)
        assert (cluster, document.hash, document.body) == (CLUSTER, NETWORK, ROOT)
        assert document.data == ROOT_DATA


def test_unknown_fields_in_network_id_file_are_ignored() -> None:
    """ROOT-4."""
    cluster, document = verify_marker(encode({**MARKER, "bucket": "soma"}), NETWORK)
    assert (cluster, document.hash) == (CLUSTER, NETWORK)


@pytest.mark.parametrize(
    ("overrides", "rule"),
    [
        ({"cluster": "Lab"}, "ROOT-4"),
        ({"cluster": 1}, "ROOT-4"),
        ({"cluster": "lab.nul"}, "NAME-3"),
        ({"root": None}, "ROOT-4"),
        ({"root": "root"}, "ROOT-4"),
        ({"root": {}}, "ENV-2"),
        ({"root": decode(CHARTER_DATA)}, "ENV-7"),
        ({"root": {**MARKER["root"], "signatures": [FOREIGN]}}, "AUTH-4"),
    ],
)
def test_network_id_file_with_malformed_field_or_root_document_is_rejected(
    overrides: dict[str, Any], rule: str
) -> None:
    """ROOT-4."""
    assert get_broken_rule(encode({**MARKER, **overrides})) == rule


@pytest.mark.parametrize("data", [b"", b"null", b"[]", b"{}", encode({"cluster": CLUSTER})])
def test_malformed_or_empty_network_id_file_is_rejected(data: bytes) -> None:
    """ROOT-4, CANON-1."""
    assert get_broken_rule(data) == ("ROOT-4" if data else "CANON-1")


def test_network_id_file_in_non_canonical_json_is_rejected() -> None:
    """ROOT-4."""
    assert get_broken_rule(MARKER_DATA + b"\n") == "CANON-6"
    assert (
        get_broken_rule(MARKER_DATA.replace(b'{"cluster"', b'{"cluster":"lab.us","cluster"'))
        == "CANON-6"
    )


def test_network_id_file_of_another_network_is_rejected() -> None:
    """ROOT-2."""
    assert get_broken_rule(MARKER_DATA, OTHER_NETWORK) == "ROOT-2"

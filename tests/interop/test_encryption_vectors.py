"""The published test vectors, which `test_node.py` also checks with a second implementation."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from soma_protocol import canonical
from soma_protocol.encrypted_fields import encrypt_fields
from soma_protocol.file_encryption import (
    build_context,
    derive_decryption_key,
    derive_pairwise_key,
    encrypt_file,
    make_cluster_key,
)
from soma_protocol.governance.cluster_keys import seal_box
from soma_protocol.signing import Signer


def compute_output(given: dict[str, Any]) -> dict[str, Any]:
    place = (given["network"], given["cluster"])
    author, reader = (derive_decryption_key(Signer(bytes.fromhex(seed))) for seed in given["seeds"])
    keys = {
        "cluster": make_cluster_key(bytes.fromhex(given["cluster_secret"])),
        "pairwise": derive_pairwise_key(author, reader.key),
    }
    files = [
        encrypt_file(keys[file["key"]], build_context(*place, file["path"]), b"a" * file["size"])
        for file in given["files"]
    ]
    field = given["field"]
    return {
        "encryption_keys": [author.key, reader.key],
        "cluster_key_id": keys["cluster"].id.hex(),
        "pairwise_secret": keys["pairwise"].secret.hex(),
        "box": seal_box(keys["cluster"], *place, reader.key),
        "field": encrypt_fields(
            keys["cluster"], build_context(*place, field["path"]), field["value"]
        ),
        "files": [
            {"start": data[:128].hex(), "sha256": canonical.sha256_hex(data)} for data in files
        ],
    }


def test_encryption_reproduces_the_published_vectors() -> None:
    """SEAL-1, SEAL-7, CRYPT-2, CRYPT-3, KEY-2, FIELD-1."""
    vectors = json.loads(Path(__file__).with_name("vectors.json").read_bytes())
    assert compute_output(vectors["input"]) == vectors["output"]

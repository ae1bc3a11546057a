"""The example in SPEC.md, recomputed independently and then verified with our code."""

from __future__ import annotations

import json
import re
from base64 import b32encode, urlsafe_b64decode, urlsafe_b64encode
from hashlib import sha256
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from soma_protocol.messages import Note
from soma_protocol.page import verify_page
from soma_protocol.signing import compute_fingerprint, format_fingerprint

SEED = b"\x01" * 32


@pytest.fixture(scope="module")
def example(root: Path) -> dict[str, str]:
    """Return the values of the example by their labels."""
    text = (root / "SPEC.md").read_text(encoding="utf-8")
    section = re.search(r"^## \d+\. An example$(.*)", text, re.DOTALL | re.MULTILINE)
    assert section is not None
    return dict(re.findall(r"^    (\S+(?: \S+)?) {2,}(.+)$", section[1], re.MULTILINE))


def b32(data: bytes) -> str:
    return b32encode(data).decode().lower().rstrip("=")


def to_canonical(text: str) -> bytes:
    """Encode canonically, which is correct for ASCII keys and integer numbers."""
    value = json.loads(text)
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


def test_worked_example_in_specification_matches_independent_computation(
    example: dict[str, str],
) -> None:
    """CANON-6, SIG-1, SIG-6, ENV-9, ITEM-7, PAGE-8."""
    private = Ed25519PrivateKey.from_private_bytes(SEED)
    public = private.public_key().public_bytes_raw()
    assert urlsafe_b64encode(public).rstrip(b"=").decode() == example["key"]
    assert b32(sha256(public).digest())[:26] == example["fingerprint"].replace("-", "")
    item = to_canonical(example["item"])
    signed = to_canonical(example["signed"])
    assert [item.decode(), signed.decode()] == [example["item"], example["signed"]]
    assert sha256(item).hexdigest() == example["its hash"]
    assert b32(sha256(item).digest())[:26] == example["its id"]
    head = example["PAE"].partition(" followed by")[0]
    assert head == f"DSSEv1 11 soma/page/1 {len(signed)}"
    message = head.encode() + b" " + signed
    assert sha256(message).hexdigest() == example["hash"]
    page = json.loads(example["page"])
    assert page["signed"] == json.loads(signed)
    assert page["items"] == [json.loads(item)]
    assert page["signed"]["items"] == [example["its hash"]]
    (entry,) = page["signatures"]
    assert entry["key"] == example["key"]
    assert urlsafe_b64decode(entry["sig"] + "==") == private.sign(message)


def test_example_page_in_specification_passes_verification(example: dict[str, str]) -> None:
    """PAGE-1 to PAGE-8."""
    page = verify_page(example["page"].encode(), "0" * 64)
    (item,) = page.items
    assert not isinstance(item, Exception)
    assert item is not None
    assert (page.hash, item.id) == (example["hash"], example["its id"])
    assert item.body == Note(text="hé")
    fingerprint = format_fingerprint(compute_fingerprint(urlsafe_b64decode(example["key"] + "=")))
    assert fingerprint == example["fingerprint"]

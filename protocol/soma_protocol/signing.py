"""Ed25519 signatures, fingerprints of keys, and the signed envelope of every shared document.

`verify` is strict where RFC 8032 leaves a choice, so that all peers agree about every signature
and nobody can offer a key under which anything verifies:

    SIG-2   a key has 32 bytes, a signature 64
    SIG-3   y of the key and of R is below p = 2^255−19 (one encoding for each point)
    SIG-4   neither the key nor R is one of the eight points of small order
    SIG-5   S is below the group order L (no second signature by adding L)

This is the row of libsodium in the published comparisons of edge cases. The only module that
imports `cryptography` for signatures.

An envelope is one line of canonical JSON:

    {"signatures":[{"key":…,"sig":…}],"signed":{"type":"soma/…/1",…}}

Signed is `pae(type, canonical bytes of "signed")`, DSSE's pre-authentication encoding, so a
signature cannot move to another type; what `signed` says ties it to network, author and position.
Some types carry more at the top level (a page its `items`): those members are not signed
themselves, the signed part holds their hashes. `open_envelope` checks form only, from the cheapest
check to the dearest: who must have signed depends on the document, so ask `Envelope.signed_by`.

Not here: who may sign what, keeping keys, drawing random numbers (seeds are arguments).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from hashlib import sha256
from typing import Any

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from soma_protocol import limits
from soma_protocol.cache import memoized, prime_cache
from soma_protocol.canonical import (
    decode,
    decode_base64,
    encode,
    encode_base32,
    encode_base64,
    encode_unchecked,
    sha256_hex,
)
from soma_protocol.errors import RuleError
from soma_protocol.records import record

_FINGERPRINT_CHARS = 26  # 130 bits
_FINGERPRINT_GROUPS = (5, 4, 4, 5, 4, 4)

# y of the points of order 1, 2, 4 and 8, little-endian, sign bit of x cleared. With either sign
# these five are all encodings of small-order points, the two of x = "minus zero" included.
_SMALL_ORDER_POINTS = frozenset(
    bytes.fromhex(y)
    for y in (
        "0100000000000000000000000000000000000000000000000000000000000000",
        "ecffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
        "0000000000000000000000000000000000000000000000000000000000000000",
        "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
        "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a",
    )
)
_FIELD_ORDER = 2**255 - 19
_GROUP_ORDER = 2**252 + 27742317777372353535851937790883648493


def pre_auth_encode(type: str, body: bytes) -> bytes:
    """SIG-1: DSSE v1 pre-authentication encoding; lengths are counts of bytes, in decimal."""
    name = type.encode()
    return b"DSSEv1 %d %b %d %b" % (len(name), name, len(body), body)


@memoized
def verify_signature(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Whether `signature` is the strict Ed25519 signature of `message`. Never raises."""
    if len(public_key) != limits.key_bytes or len(signature) != limits.signature_bytes:
        return False
    if not _is_valid_point(signature[:32]):
        return False
    if int.from_bytes(signature[32:], "little") >= _GROUP_ORDER:
        return False
    key = _load_public_key(public_key)
    if key is None:
        return False
    try:
        key.verify(signature, message)
    except InvalidSignature:
        return False
    return True


def is_valid_public_key(public: bytes) -> bool:
    """Whether anything could ever verify under this key."""
    return len(public) == 32 and _load_public_key(public) is not None


@lru_cache(maxsize=4_096)
def _load_public_key(public_key: bytes) -> Ed25519PublicKey | None:
    """The key object, or None for a key no signature verifies under."""
    if not _is_valid_point(public_key):
        return None
    try:
        return Ed25519PublicKey.from_public_bytes(public_key)
    except ValueError:  # a backend that checks at once whether the point is on the curve
        return None


def _is_valid_point(encoding: bytes) -> bool:
    """Canonical and not of small order; whether it is on the curve is left to the backend."""
    y = encoding[:31] + bytes((encoding[31] & 0x7F,))
    return y not in _SMALL_ORDER_POINTS and int.from_bytes(y, "little") < _FIELD_ORDER


class Signer:
    """A private key at work: `public` (raw bytes), `key` (the same as base64url), `sign`."""

    __slots__ = ("_private", "key", "public")

    def __init__(self, seed: bytes) -> None:
        """`seed` are the 32 bytes of an RFC 8032 private key; ValueError for another length."""
        self._private = Ed25519PrivateKey.from_private_bytes(seed)
        self.public: bytes = self._private.public_key().public_bytes_raw()
        self.key: str = encode_base64(self.public)

    def sign(self, message: bytes) -> bytes:
        """64 bytes, the same for the same message."""
        signature = self._private.sign(message)
        prime_cache(verify_signature, (self.public, message, signature), True)
        return signature

    def derive_secret(self, purpose: bytes) -> bytes:
        """32 secret bytes for another use of this identity, always the same for the same use."""
        return hkdf_sha256(self._private.private_bytes_raw(), b"", purpose)


def hkdf_sha256(secret: bytes, salt: bytes, info: bytes) -> bytes:
    """32 bytes of HKDF-SHA256 (RFC 5869); `use` is its `info`."""
    return HKDF(algorithm=hashes.SHA256(), length=32, salt=salt or None, info=info).derive(secret)


def compute_fingerprint(public: bytes) -> str:
    """SIG-6: the first 26 characters of base32(sha256(key)): what people compare."""
    return encode_base32(sha256(public).digest())[:_FINGERPRINT_CHARS]


def root_fingerprint(network: str) -> str:
    """The start of a network's id, by which its root is compared."""
    return encode_base32(bytes.fromhex(network))[:_FINGERPRINT_CHARS]


def format_fingerprint(text: str) -> str:
    """A fingerprint in groups to read aloud: `abcde-fghi-jklm-nopqr-stuv-wxyz`."""
    groups = []
    at = 0
    for length in _FINGERPRINT_GROUPS:
        groups.append(text[at : at + length])
        at += length
    return "-".join(groups)


def is_same_fingerprint(first: str, second: str) -> bool:
    """Whether two spellings mean one fingerprint; dashes, spaces and case do not count."""
    return normalize_fingerprint(first) == normalize_fingerprint(second)


def normalize_fingerprint(text: str) -> str:
    """A fingerprint as it is stored, however somebody typed it."""
    return "".join(text.replace("-", " ").split()).lower()


_ENVELOPE_FIELDS = frozenset(("signatures", "signed"))


@record(kw_only=True)
class Envelope:
    """An opened document: well formed, its type known, its signatures *not yet* checked."""

    type: str
    signed: dict[str, Any]
    body: bytes  # canonical bytes of `signed`
    signatures: tuple[tuple[str, str], ...]  # (key, signature), both base64url, sorted by key
    rest: dict[str, Any]  # the other top-level members
    raw_signatures: tuple[tuple[bytes, bytes], ...]  # the signatures once more, as bytes

    @property
    def digest(self) -> str:
        """ENV-9: what `prev` and every comparison use: sha256 of the bytes that were signed."""
        return sha256_hex(pre_auth_encode(self.type, self.body))

    def all_signatures_valid(self) -> bool:
        """ENV-8: whether every signature that this document carries is valid."""
        message = pre_auth_encode(self.type, self.body)
        return all(
            verify_signature(key, message, signature) for key, signature in self.raw_signatures
        )

    def is_signed_by(self, key: str) -> bool:
        """ENV-8: whether this document carries a valid signature of `key` (base64url)."""
        for (known, _), (public, signature) in zip(
            self.signatures, self.raw_signatures, strict=True
        ):
            if known == key:
                return verify_signature(public, pre_auth_encode(self.type, self.body), signature)
        return False


def parse_envelope(
    data: bytes, types: tuple[str, ...], bytes_max: int, rest: tuple[str, ...] = ()
) -> Envelope:
    """The document in `data`, if it is one of `types`; RuleError ENV-… or CANON-… otherwise.

    `rest` names the top-level members permitted beside `signatures` and `signed`. Whether they
    are present is for the caller to check.
    """
    if len(data) > bytes_max:
        raise RuleError("ENV-1", f"{len(data)} bytes, at most {bytes_max} are allowed")
    return parse_decoded_envelope(decode(data), types, rest)


def parse_decoded_envelope(
    value: Any, types: tuple[str, ...], rest: tuple[str, ...] = ()
) -> Envelope:
    """The same of what `decode` returned, or of a part of it."""
    if type(value) is not dict or not _ENVELOPE_FIELDS <= value.keys():
        raise RuleError("ENV-2", "not an object with the members signatures and signed")
    signed = value["signed"]
    others = {name: member for name, member in value.items() if name not in _ENVELOPE_FIELDS}
    if foreign := others.keys() - set(rest):
        raise RuleError("ENV-3", f"unexpected member {min(foreign)[:40]!a} beside signed")
    pairs, raw = _parse_signatures(value["signatures"])
    kind = _read_document_type(signed, types)
    body = encode_unchecked(signed)
    return Envelope(
        type=kind, signed=signed, body=body, signatures=pairs, rest=others, raw_signatures=raw
    )


def _parse_signatures(
    signatures: Any,
) -> tuple[tuple[tuple[str, str], ...], tuple[tuple[bytes, bytes], ...]]:
    """(key, signature) of each, as the text that it is, and as bytes."""
    if type(signatures) is not list or not 1 <= len(signatures) <= limits.signatures_max:
        raise RuleError("ENV-4", f"signatures is not a list of 1 to {limits.signatures_max}")
    pairs: list[tuple[str, str]] = []
    raw: list[tuple[bytes, bytes]] = []
    for entry in signatures:
        if type(entry) is not dict or entry.keys() != {"key", "sig"}:
            raise RuleError("ENV-5", "a signature is not an object of exactly key and sig")
        key = entry["key"]
        signature = entry["sig"]
        if type(key) is not str or type(signature) is not str:
            raise RuleError("ENV-5", "key and sig of a signature are not both text")
        both = (
            decode_base64(key, limits.key_bytes),
            decode_base64(signature, limits.signature_bytes),
        )
        if pairs and key <= pairs[-1][0]:
            raise RuleError("ENV-6", "signatures are not sorted by key, or one key signs twice")
        pairs.append((key, signature))
        raw.append(both)
    return tuple(pairs), tuple(raw)


def _read_document_type(signed: Any, types: tuple[str, ...]) -> str:
    if type(signed) is not dict:
        raise RuleError("ENV-2", "signed is not an object")
    kind = signed.get("type")
    if type(kind) is not str:
        raise RuleError("ENV-7", "signed has no type")
    if kind not in types:
        known = ", ".join(types)
        raise RuleError("ENV-7", f"type {kind[: limits.type_chars_max]!a}, expected {known}")
    return kind


def sign_envelope(
    type: str,
    body_value: dict[str, Any],
    signers: Sequence[Signer],
    rest: dict[str, Any] | None = None,
) -> bytes:
    """The document saying `body_value`, signed by `signers` in whatever order they are given.

    `type` becomes the member "type" of what is signed. ValueError for our own mistakes: no signer
    or one twice, another type already in `body_value`, a `rest` that hides the envelope's members.
    """
    if body_value.get("type", type) != type:
        raise ValueError(f"the body says it is {body_value['type']!r}, not {type!r}")
    if rest and not _ENVELOPE_FIELDS.isdisjoint(rest):
        raise ValueError("rest must not contain signatures or signed")
    by_key = {signer.key: signer for signer in signers}
    if not 1 <= len(signers) <= limits.signatures_max or len(by_key) != len(signers):
        raise ValueError(f"1 to {limits.signatures_max} distinct signers are needed")
    signed = {**body_value, "type": type}
    body = encode(signed)
    message = pre_auth_encode(type, body)
    signatures = [
        {"key": key, "sig": encode_base64(by_key[key].sign(message))} for key in sorted(by_key)
    ]
    if rest:
        return encode({**rest, "signatures": signatures, "signed": signed})
    # The body is canonical already, and the members stand in sorted order: joining is encoding.
    return b'{"signatures":%b,"signed":%b}' % (encode_unchecked(signatures), body)

"""Ed25519 signatures, key fingerprints, and the signed envelope of every shared document.

`verify_signature` is strict where RFC 8032 leaves a choice. All peers therefore agree on every
signature, and no key exists under which arbitrary messages verify:

    SIG-5   a key has 32 bytes and a signature 64
    SIG-3   y of the key and of R is below p = 2^255−19, so each point has one encoding
    SIG-4   neither the key nor R is one of the eight points of small order
    SIG-5   S is below the group order L, so adding L gives no second signature

This matches libsodium in the published comparisons of edge cases. No other module imports
`cryptography` for signatures. It is imported on first use, because hooks need only the other parts.

An envelope is one line of canonical JSON:

    {"signatures":[{"key":…,"sig":…}],"signed":{"type":"soma/…/1",…}}

The signature covers DSSE's pre-authentication encoding of the type and of `signed`, so it cannot be
reused for another type. Some types have extra top-level fields, such as a page's `items`, whose
hashes are in the signed part. `parse_envelope` checks only the structure, cheapest checks first.
The caller checks the signers with `Envelope.is_signed_by`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any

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

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

_FINGERPRINT_CHARS = 26  # 130 bits
_FINGERPRINT_GROUPS = (5, 4, 4, 5, 4, 4)

# The y coordinates of the points of order 1, 2, 4 and 8, little-endian, with the sign bit of x
# cleared. With either sign they cover all small-order encodings, including x = "minus zero".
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
    """Return the bytes that are signed for a document: DSSE v1's PAE of type and body (SIG-1)."""
    name = type.encode()
    return b"DSSEv1 %d %b %d %b" % (len(name), name, len(body), body)


@memoized
def verify_signature(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Return whether an Ed25519 signature is valid under the strict rules. It never raises.

    Args:
        public_key: The raw 32-byte public key.
        message: The signed bytes.
        signature: The raw 64-byte signature.
    """
    from cryptography.exceptions import InvalidSignature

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
    """Return whether raw bytes are an Ed25519 public key that strict verification accepts."""
    return len(public) == 32 and _load_public_key(public) is not None


@lru_cache(maxsize=4_096)
def _load_public_key(public_key: bytes) -> Ed25519PublicKey | None:
    """Return the key object, or None if the key is invalid or weak."""
    from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

    if not _is_valid_point(public_key):
        return None
    try:
        return Ed25519PublicKey.from_public_bytes(public_key)
    except ValueError:  # Some backends check here whether the point is on the curve.
        return None


def _is_valid_point(encoding: bytes) -> bool:
    """Return whether a point is canonical and not of small order; the backend checks the curve."""
    y = encoding[:31] + bytes((encoding[31] & 0x7F,))
    return y not in _SMALL_ORDER_POINTS and int.from_bytes(y, "little") < _FIELD_ORDER


class Signer:
    """An Ed25519 private key. `public` is the raw public key and `key` its base64url form."""

    __slots__ = ("_private", "key", "public")

    def __init__(self, seed: bytes) -> None:
        """Create the key from a 32-byte RFC 8032 seed; raise ValueError for another length."""
        from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

        self._private = Ed25519PrivateKey.from_private_bytes(seed)
        self.public: bytes = self._private.public_key().public_bytes_raw()
        self.key: str = encode_base64(self.public)

    def sign(self, message: bytes) -> bytes:
        """Return the deterministic 64-byte Ed25519 signature of a message."""
        signature = self._private.sign(message)
        prime_cache(verify_signature, (self.public, message, signature), True)
        return signature

    def derive_secret(self, purpose: bytes) -> bytes:
        """Deterministically derive a 32-byte secret for the given purpose from this private key."""
        return hkdf_sha256(self._private.private_bytes_raw(), b"", purpose)

    def derive_x25519_secret(self) -> bytes:
        """Return the X25519 private key whose public key is `convert_to_x25519(self.key)`."""
        from cryptography.hazmat.primitives import hashes

        digest = hashes.Hash(hashes.SHA512())
        digest.update(self._private.private_bytes_raw())
        return digest.finalize()[: limits.key_bytes]


def convert_to_x25519(key: str) -> str:
    """Map an Ed25519 public key to X25519 by u = (1 + y) / (1 - y) (RFC 7748, section 4.1).

    This equals libsodium's `crypto_sign_ed25519_pk_to_curve25519`. Both keys are in base64url.

    Raises:
        RuleError: The key is malformed or of small order.
    """
    public = decode_base64(key, limits.key_bytes)
    if not _is_valid_point(public):
        raise RuleError("SIG-4", "the key is not canonical, or is of small order")
    y = int.from_bytes(public, "little") % 2**255
    u = (1 + y) * pow(1 - y, -1, _FIELD_ORDER) % _FIELD_ORDER
    return encode_base64(u.to_bytes(limits.key_bytes, "little"))


def hkdf_sha256(secret: bytes, salt: bytes, info: bytes) -> bytes:
    """Derive a 32-byte key with HKDF-SHA256 (RFC 5869).

    Args:
        secret: The input key material.
        salt: The salt, which may be empty.
        info: The context string that separates different uses.
    """
    from cryptography.hazmat.primitives import hashes
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(algorithm=hashes.SHA256(), length=32, salt=salt or None, info=info).derive(secret)


def compute_fingerprint(public: bytes) -> str:
    """Return a public key's fingerprint: 26 base32 characters of its SHA-256 hash (SIG-6)."""
    return encode_base32(bytes.fromhex(sha256_hex(public)))[:_FINGERPRINT_CHARS]


def root_fingerprint(digest: str) -> str:
    """Return the 26-character fingerprint of a root, given its digest."""
    return encode_base32(bytes.fromhex(digest))[:_FINGERPRINT_CHARS]


def format_fingerprint(text: str) -> str:
    """Split a fingerprint into groups for reading aloud: `abcde-fghi-jklm-nopqr-stuv-wxyz`."""
    groups = []
    offset = 0
    for length in _FINGERPRINT_GROUPS:
        groups.append(text[offset : offset + length])
        offset += length
    return "-".join(groups)


def is_same_fingerprint(first: str, second: str) -> bool:
    """Return whether two fingerprints are equal, ignoring dashes, spaces and case."""
    return normalize_fingerprint(first) == normalize_fingerprint(second)


def normalize_fingerprint(text: str) -> str:
    """Remove dashes and spaces from a fingerprint that the user typed, and lower-case it."""
    return "".join(text.replace("-", " ").split()).lower()


_ENVELOPE_FIELDS = frozenset(("signatures", "signed"))


@record(kw_only=True)
class Envelope:
    """A parsed signed document whose signatures have not been verified yet.

    Attributes:
        type: The wire type.
        signed: The decoded signed part.
        body: The canonical bytes of `signed`.
        signatures: The (key, signature) pairs in base64url, sorted by key.
        rest: The other top-level fields.
        raw_signatures: The same pairs as bytes.
    """

    type: str
    signed: dict[str, Any]
    body: bytes
    signatures: tuple[tuple[str, str], ...]
    rest: dict[str, Any]
    raw_signatures: tuple[tuple[bytes, bytes], ...]

    @property
    def hash(self) -> str:
        """The hex SHA-256 hash of the signed bytes, which identifies the document (ENV-9)."""
        return sha256_hex(pre_auth_encode(self.type, self.body))

    def all_signatures_valid(self) -> bool:
        """Return whether every signature on the document is valid (ENV-8)."""
        message = pre_auth_encode(self.type, self.body)
        return all(
            verify_signature(key, message, signature) for key, signature in self.raw_signatures
        )

    def is_signed_by(self, key: str) -> bool:
        """Return whether the document has a valid signature by this base64url key (ENV-8)."""
        for (signer_key, _), (public, signature) in zip(
            self.signatures, self.raw_signatures, strict=True
        ):
            if signer_key == key:
                return verify_signature(public, pre_auth_encode(self.type, self.body), signature)
        return False


def parse_envelope(
    data: bytes, types: tuple[str, ...], bytes_max: int, rest: tuple[str, ...] = ()
) -> Envelope:
    """Parse a signed document and check its structure, without verifying its signatures.

    Args:
        data: The encoded document.
        types: The accepted wire types.
        bytes_max: The size limit.
        rest: The top-level fields that are allowed besides `signatures` and `signed`. The caller
            checks whether they are present.

    Raises:
        RuleError: The document breaks an ENV or CANON rule.
    """
    if len(data) > bytes_max:
        raise RuleError("ENV-1", f"the document has {len(data)} bytes; the limit is {bytes_max}")
    return parse_decoded_envelope(decode(data), types, rest)


def parse_decoded_envelope(
    value: Any, types: tuple[str, ...], rest: tuple[str, ...] = ()
) -> Envelope:
    """Check the structure of a signed document that has already been decoded from JSON.

    Args:
        value: The result of `canonical.decode`, or a part of it.
        types: The accepted wire types.
        rest: The top-level fields that are allowed besides `signatures` and `signed`.

    Raises:
        RuleError: The document breaks an ENV rule.
    """
    if type(value) is not dict or not value.keys() >= _ENVELOPE_FIELDS:
        raise RuleError(
            "ENV-2", "the document is not an object with `signatures` and `signed` fields"
        )
    signed = value["signed"]
    extra_fields = {name: field for name, field in value.items() if name not in _ENVELOPE_FIELDS}
    if unexpected := extra_fields.keys() - set(rest):
        raise RuleError("ENV-3", f"unexpected top-level field {min(unexpected)[:40]!a}")
    pairs, raw = _parse_signatures(value["signatures"])
    document_type = _read_document_type(signed, types)
    body = encode_unchecked(signed)
    return Envelope(
        type=document_type,
        signed=signed,
        body=body,
        signatures=pairs,
        rest=extra_fields,
        raw_signatures=raw,
    )


def _parse_signatures(
    signatures: Any,
) -> tuple[tuple[tuple[str, str], ...], tuple[tuple[bytes, bytes], ...]]:
    """Validate the signature list, and return its (key, signature) pairs as text and as bytes."""
    if type(signatures) is not list or not 1 <= len(signatures) <= limits.signatures_max:
        raise RuleError(
            "ENV-4", f"`signatures` must be a list of 1 to {limits.signatures_max} entries"
        )
    pairs: list[tuple[str, str]] = []
    raw: list[tuple[bytes, bytes]] = []
    for entry in signatures:
        if type(entry) is not dict or entry.keys() != {"key", "sig"}:
            raise RuleError(
                "ENV-5", "each signature must be an object with exactly `key` and `sig`"
            )
        key = entry["key"]
        signature = entry["sig"]
        if type(key) is not str or type(signature) is not str:
            raise RuleError("ENV-5", "a signature's `key` and `sig` must be strings")
        raw_pair = (
            decode_base64(key, limits.key_bytes),
            decode_base64(signature, limits.signature_bytes),
        )
        if pairs and key <= pairs[-1][0]:
            raise RuleError("ENV-6", "the signatures are not sorted by key, or a key signs twice")
        pairs.append((key, signature))
        raw.append(raw_pair)
    return tuple(pairs), tuple(raw)


def _read_document_type(signed: Any, types: tuple[str, ...]) -> str:
    if type(signed) is not dict:
        raise RuleError("ENV-2", "the `signed` field is not an object")
    document_type = signed.get("type")
    if type(document_type) is not str:
        raise RuleError("ENV-7", "the `signed` field has no type")
    if document_type not in types:
        expected = ", ".join(types)
        raise RuleError(
            "ENV-7",
            f"unexpected document type {document_type[: limits.type_chars_max]!a}, expected "
            f"{expected}",
        )
    return document_type


def sign_envelope(
    type: str,
    body_value: dict[str, Any],
    signers: Sequence[Signer],
    rest: dict[str, Any] | None = None,
) -> bytes:
    """Sign a value and return the encoded envelope.

    Args:
        type: The wire type, which is added to the signed part.
        body_value: The fields to sign.
        signers: The signing keys, in any order.
        rest: Additional unsigned top-level fields.

    Raises:
        ValueError: There is no signer or a duplicate one, `body_value` has another type, or `rest`
            contains an envelope field.
    """
    if body_value.get("type", type) != type:
        raise ValueError(f"the body has type {body_value['type']!r}, expected {type!r}")
    if rest and not _ENVELOPE_FIELDS.isdisjoint(rest):
        raise ValueError("the extra fields in `rest` must not be named `signatures` or `signed`")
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
    # The body is already canonical and the keys are sorted, so concatenation gives canonical JSON.
    return b'{"signatures":%b,"signed":%b}' % (encode_unchecked(signatures), body)

"""Ed25519 signatures: reference vectors and known malleability attacks.

The curve arithmetic below follows RFC 8032 §5.1 and is only for tests. It produces forgeries that
`cryptography` accepts, which shows that our extra checks are needed.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import Path

import cryptography_vectors
import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from soma_protocol import signing
from soma_protocol.signing import (
    Signer,
    compute_fingerprint,
    format_fingerprint,
    is_same_fingerprint,
    pre_auth_encode,
    verify_signature,
)

P = 2**255 - 19
L = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P) % P
Point = tuple[int, int]


def add_points(a: Point, b: Point) -> Point:
    (x1, y1) = a
    (x2, y2) = b
    t = D * x1 * x2 * y1 * y2
    x = (x1 * y2 + x2 * y1) * pow(1 + t, -1, P)
    y = (y1 * y2 + x1 * x2) * pow(1 - t, -1, P)
    return x % P, y % P


def multiply_point(scalar: int, point: Point) -> Point:
    total: Point = (0, 1)
    while scalar:
        if scalar & 1:
            total = add_points(total, point)
        point = add_points(point, point)
        scalar = scalar >> 1
    return total


def recover_point(y: int) -> Point | None:
    """Return the point with this y and an even x, or None if there is none."""
    square = (y * y - 1) * pow(D * y * y + 1, -1, P) % P
    x = pow(square, (P + 3) // 8, P)
    if x * x % P != square:
        x = x * pow(2, (P - 1) // 4, P) % P
    if x * x % P != square:
        return None
    return (x if x % 2 == 0 else P - x), y


def encode_point(point: Point) -> bytes:
    return (point[1] | (point[0] & 1) << 255).to_bytes(32, "little")


def require_point(y: int) -> Point:
    point = recover_point(y)
    assert point is not None
    return point


BASE = require_point(4 * pow(5, -1, P) % P)


def find_point_of_order_eight() -> Point:
    for y in range(2, 100):
        if (point := recover_point(y)) and multiply_point(
            4, torsion := multiply_point(L, point)
        ) != (0, 1):
            return torsion
    raise AssertionError("no point of order 8 found")


EIGHT = find_point_of_order_eight()
SMALL = [multiply_point(n, EIGHT) for n in range(8)]
# Every encoding of a small-order point: y as it is or plus p where that fits, with either sign.
SMALL_ENCODINGS = sorted(
    {
        (y | sign << 255).to_bytes(32, "little")
        for _, reduced in SMALL
        for y in (reduced, reduced + P)
        if y < 2**255
        for sign in (0, 1)
    }
)
UNREDUCED = [(y | sign << 255).to_bytes(32, "little") for y in range(P, 2**255) for sign in (0, 1)]


def compute_challenge(r: bytes, key: bytes, message: bytes) -> int:
    return int.from_bytes(hashlib.sha512(r + key + message).digest(), "little") % L


def derive_scalar(seed: bytes) -> int:
    half = int.from_bytes(hashlib.sha512(seed).digest()[:32], "little")
    return half & (2**254 - 8) | 2**254


def verify_with_backend(key: bytes, message: bytes, signature: bytes) -> bool:
    """Verify with `cryptography` alone, without our extra checks."""
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, message)
    except InvalidSignature, ValueError:
        return False
    return True


def generate_messages() -> Iterator[bytes]:
    return (b"message %d" % n for n in range(200))


class GullibleKey:
    """A backend that accepts everything, so that any rejection comes from our checks."""

    @classmethod
    def from_public_bytes(cls, data: bytes) -> GullibleKey:
        return cls()

    def verify(self, signature: bytes, data: bytes) -> None:
        pass


@pytest.fixture
def gullible(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(ed25519, "Ed25519PublicKey", GullibleKey)
    signing._load_public_key.cache_clear()
    yield
    signing._load_public_key.cache_clear()


SEED = bytes(range(32))
SIGNER = Signer(SEED)
GOOD = SIGNER.sign(b"hello")


@pytest.mark.integration
def test_signing_and_verifying_match_all_reference_vectors() -> None:
    """SIG-5."""
    folder = Path(cryptography_vectors.__file__).parent
    lines = (folder / "asymmetric/Ed25519/sign.input").read_text().splitlines()
    for line in lines:
        secret, key, message, signed = map(bytes.fromhex, line.split(":")[:4])
        signature = signed[:64]
        signer = Signer(secret[:32])
        assert signer.public == key
        assert signer.sign(message) == signature
        assert verify_signature(key, message, signature)
        assert not verify_signature(key, message + b"x", signature)
        assert not verify_signature(key, message, signature[:-1] + bytes((signature[-1] ^ 1,)))
    assert len(lines) == 1024


def test_bytes_to_be_signed_are_encoded_as_the_dsse_standard_specifies() -> None:
    """SIG-1: lengths are counted in bytes."""
    example = b"DSSEv1 29 http://example.com/HelloWorld 11 hello world"
    assert pre_auth_encode("http://example.com/HelloWorld", b"hello world") == example
    assert pre_auth_encode("é", b"") == b"DSSEv1 2 \xc3\xa9 0 "


def test_signature_made_for_one_payload_type_does_not_verify_for_another() -> None:
    """SIG-1."""
    signature = SIGNER.sign(pre_auth_encode("soma/page/1", b"{}"))
    assert verify_signature(SIGNER.public, pre_auth_encode("soma/page/1", b"{}"), signature)
    assert not verify_signature(SIGNER.public, pre_auth_encode("soma/page/2", b"{}"), signature)
    assert not verify_signature(SIGNER.public, b"{}", signature)


@pytest.mark.usefixtures("gullible")
@pytest.mark.parametrize("length", [0, 1, 31, 33, 64])
def test_public_key_of_wrong_length_is_rejected(length: int) -> None:
    """SIG-5."""
    assert verify_signature(SIGNER.public, b"hello", GOOD)
    assert not verify_signature((SIGNER.public * 2)[:length], b"hello", GOOD)


@pytest.mark.usefixtures("gullible")
@pytest.mark.parametrize("length", [0, 32, 63, 65, 128])
def test_signature_of_wrong_length_is_rejected(length: int) -> None:
    """SIG-5."""
    assert not verify_signature(SIGNER.public, b"hello", (GOOD * 2)[:length])


@pytest.mark.usefixtures("gullible")
@pytest.mark.parametrize("encoding", UNREDUCED, ids=bytes.hex)
def test_non_canonical_ed25519_point_is_rejected_in_public_key_and_signature(
    encoding: bytes,
) -> None:
    """SIG-3."""
    assert not verify_signature(encoding, b"hello", GOOD)
    assert not verify_signature(SIGNER.public, b"hello", encoding + GOOD[32:])


@pytest.mark.usefixtures("gullible")
@pytest.mark.parametrize("encoding", SMALL_ENCODINGS, ids=bytes.hex)
def test_weak_small_order_ed25519_point_is_rejected_in_public_key_and_signature(
    encoding: bytes,
) -> None:
    """SIG-4."""
    assert not verify_signature(encoding, b"hello", GOOD)
    assert not verify_signature(SIGNER.public, b"hello", encoding + GOOD[32:])


@pytest.mark.usefixtures("gullible")
def test_valid_ed25519_points_adjacent_to_banned_ones_reach_the_crypto_library() -> None:
    """SIG-3, SIG-4."""
    for y in (2, P - 2, P - 19, 2**254, 2**254 - 1):
        for sign in (0, 1):
            encoding = (y | sign << 255).to_bytes(32, "little")
            assert verify_signature(encoding, b"hello", encoding + GOOD[32:])


def test_reference_table_lists_all_weak_and_non_canonical_ed25519_point_encodings() -> None:

    assert len(set(SMALL)) == 8
    assert {encode_point(point) for point in SMALL} <= set(SMALL_ENCODINGS)
    assert len(SMALL_ENCODINGS) == 14
    assert len(UNREDUCED) == 38


@pytest.mark.parametrize("point", SMALL, ids=str)
def test_forgery_with_weak_ed25519_key_passes_crypto_library_but_is_still_rejected(
    point: Point,
) -> None:
    """SIG-4."""
    key = encode_point(point)
    r = encode_point(multiply_point(5, BASE))
    forged = r + (5).to_bytes(32, "little")
    fooled = [
        message for message in generate_messages() if verify_with_backend(key, message, forged)
    ]
    assert fooled
    assert not any(verify_signature(key, message, forged) for message in fooled)


@pytest.mark.parametrize("point", SMALL, ids=str)
def test_signature_with_weak_ed25519_point_passes_crypto_library_but_is_still_rejected(
    point: Point,
) -> None:
    """SIG-4."""
    scalar = derive_scalar(SEED)
    key = encode_point(add_points(multiply_point(scalar, BASE), EIGHT))
    r = encode_point(point)
    fooled = 0
    for message in generate_messages():
        s = compute_challenge(r, key, message) * scalar % L
        signature = r + s.to_bytes(32, "little")
        fooled += verify_with_backend(key, message, signature)
        assert not verify_signature(key, message, signature)
    assert fooled


def test_signature_altered_by_adding_ed25519_group_order_is_rejected() -> None:
    """SIG-5."""
    s = int.from_bytes(GOOD[32:], "little")
    assert verify_signature(SIGNER.public, b"hello", GOOD)
    for multiple in range(L, 2**256 - s, L):
        assert not verify_signature(
            SIGNER.public, b"hello", GOOD[:32] + (s + multiple).to_bytes(32, "little")
        )


@pytest.mark.usefixtures("gullible")
def test_signature_with_out_of_range_scalar_is_rejected_before_calling_crypto_library() -> None:
    """SIG-5."""
    for s, expected in ((0, True), (L - 1, True), (L, False), (L + 1, False), (2**256 - 1, False)):
        is_valid = verify_signature(SIGNER.public, b"hello", GOOD[:32] + s.to_bytes(32, "little"))
        assert is_valid is expected


def test_public_key_that_is_not_a_curve_point_fails_verification_without_raising() -> None:
    """SIG-5."""
    off = next(y for y in range(2, 100) if recover_point(y) is None)
    assert not verify_signature(off.to_bytes(32, "little"), b"hello", GOOD)


def test_crypto_library_error_on_loading_a_key_fails_verification_without_raising(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """SIG-5."""

    class Fussy:
        @classmethod
        def from_public_bytes(cls, data: bytes) -> Fussy:
            raise ValueError("not on the curve")

    monkeypatch.setattr(ed25519, "Ed25519PublicKey", Fussy)
    signing._load_public_key.cache_clear()
    assert not verify_signature(SIGNER.public, b"hello", GOOD)
    signing._load_public_key.cache_clear()


def test_public_key_is_loaded_once_and_kept_in_a_bounded_cache() -> None:

    signing._load_public_key.cache_clear()
    for _ in range(3):
        assert verify_signature(SIGNER.public, b"hello", GOOD)
    info = signing._load_public_key.cache_info()
    assert (info.hits, info.misses, info.maxsize) == (2, 1, 4096)


def test_private_key_seed_of_wrong_length_raises_value_error() -> None:
    with pytest.raises(ValueError, match="32"):
        Signer(b"short")


def test_signer_repr_hides_private_key_seed() -> None:
    """Logs and tracebacks include the repr of objects."""
    assert SEED.hex() not in repr(SIGNER)
    assert not hasattr(SIGNER, "__dict__")


def test_fingerprint_is_base32_prefix_of_key_hash() -> None:
    """SIG-6."""
    number = int.from_bytes(hashlib.sha256(SIGNER.public).digest(), "big")
    alphabet = "abcdefghijklmnopqrstuvwxyz234567"
    expected = "".join(alphabet[number >> (251 - 5 * n) & 31] for n in range(26))
    assert compute_fingerprint(SIGNER.public) == expected


def test_key_fingerprint_is_displayed_in_dash_separated_groups() -> None:
    """SIG-6."""
    assert format_fingerprint("abcdefghijklmnopqrstuvwxyz") == "abcde-fghi-jklm-nopqr-stuv-wxyz"


@pytest.mark.parametrize(
    ("a", "b", "same"),
    [
        ("abcde-fghi", "abcdefghi", True),
        ("ABCDE FGHI\n", "abcde-fghi", True),
        ("abcde", "abcdf", False),
        ("abcde", "abcd", False),
        ("", "abcd", False),
    ],
)
def test_fingerprint_comparison_ignores_dashes_spaces_and_case(a: str, b: str, same: bool) -> None:
    """SIG-6."""
    assert is_same_fingerprint(a, b) is same

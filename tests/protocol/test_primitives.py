"""The bindings of `cryptography` agree with its public interface, which can replace them."""

from __future__ import annotations

import runpy

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from soma_protocol import primitives


@pytest.mark.parametrize("has_bindings", [True, False])
def test_primitives_equal_the_public_ones(
    monkeypatch: pytest.MonkeyPatch, has_bindings: bool
) -> None:
    own, other = (X25519PrivateKey.from_private_bytes(bytes([n]) * 32) for n in (1, 2))
    if not has_bindings:
        monkeypatch.setattr("cryptography.hazmat.bindings._rust.openssl", None)
    names = runpy.run_path(primitives.__file__)
    private = names["load_x25519_private_key"](own.private_bytes_raw())
    public = names["load_x25519_public_key"](other.public_key().public_bytes_raw())
    assert private.exchange(public) == other.exchange(own.public_key())
    assert names["ChaCha20Poly1305"] is ChaCha20Poly1305

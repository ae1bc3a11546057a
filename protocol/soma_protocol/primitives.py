"""The key exchange and the cipher of `cryptography`, without the cost of its public modules.

Those modules only pass these objects on from the library's bindings, but they also load RSA, the
NIST curves and all legacy ciphers, which takes longer than half a start of Python. The bindings are
not a public interface, so a release that moves them gets the public names.
"""

from __future__ import annotations

__all__ = ["ChaCha20Poly1305", "load_x25519_private_key", "load_x25519_public_key"]

try:
    from cryptography.hazmat.bindings._rust import openssl

    ChaCha20Poly1305 = openssl.aead.ChaCha20Poly1305
    load_x25519_private_key = openssl.x25519.from_private_bytes
    load_x25519_public_key = openssl.x25519.from_public_bytes
except ImportError, AttributeError:
    from cryptography.hazmat.primitives.asymmetric import x25519
    from cryptography.hazmat.primitives.ciphers import aead

    ChaCha20Poly1305 = aead.ChaCha20Poly1305  # type: ignore[misc]
    load_x25519_private_key = x25519.X25519PrivateKey.from_private_bytes
    load_x25519_public_key = x25519.X25519PublicKey.from_public_bytes

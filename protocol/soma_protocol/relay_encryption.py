"""Encrypt the mail that bridges carry between clusters.

This is separate from `relay`, which the prompt hook imports without loading `cryptography`.
"""

from __future__ import annotations

from soma_protocol import canonical
from soma_protocol.file_encryption import (
    DecryptionKey,
    build_context,
    derive_pairwise_key,
    encrypt_file,
)
from soma_protocol.messages import EncryptedMail
from soma_protocol.records import replace
from soma_protocol.relay import cluster_of, label_mail


def build_mail_context(network: str, author: str, recipient: str) -> bytes:
    """Return the context under which mail between clusters is encrypted (LINK-30).

    Args:
        network: The id of the author's network.
        author: The author's full address.
        recipient: The recipient's full address.
    """
    return build_context(network, cluster_of(author), f"relay/{author}/{recipient}")


def encrypt_mail(data: bytes, own_key: DecryptionKey, recipient_key: str) -> EncryptedMail:
    """Encrypt a page or receipt for its recipient in another cluster.

    Args:
        data: The signed document.
        own_key: Its signer's private encryption key.
        recipient_key: The recipient's public encryption key in base64url.
    """
    document = canonical.decode(data)
    label = label_mail(document)
    signed = document["signed"]
    signer = signed["reader" if label.is_receipt else "author"]
    context = build_mail_context(signed["network"], signer, label.to)
    ciphertext = encrypt_file(derive_pairwise_key(own_key, recipient_key), context, data)
    return replace(label, ciphertext=canonical.encode_base64(ciphertext))

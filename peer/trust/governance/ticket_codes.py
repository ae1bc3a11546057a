"""Encode and parse the code of a ticket: `soma_code_NAME.DATA[.LOCATION]`.

The code is the ticket's private key, together with the root that identifies its network. Its
purpose and its terms are in the roster, so the holder cannot change them.
"""

from __future__ import annotations

import re
from hashlib import sha256

from peer.home.secret_files import clean_pasted_secret
from peer.home.secret_formats import CODE_PREFIX
from peer.trust.governance.pinning import format_root_fingerprint
from soma_protocol import canonical, names
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.records import record
from soma_protocol.signing import Signer

MINUTE_MS = 60_000
ROOT_PREFIX_BYTES = 17
SECRET_BYTES = 16
_EXPIRY_BYTES = 4
_CHECKSUM_BYTES = 3
_PATTERN = rf"(?:{CODE_PREFIX})?([a-z0-9-]+)\.([\w-]{{54}})(?:\.([\w-]+))?"
_COPY_AGAIN = "copy the whole line printed by `peer member invite`"


@record
class TicketCode:
    """The content of a code, which is short enough to fit on one line.

    Attributes:
        name: The ticket's name.
        root_prefix: The start of the newest root's digest, which is enough for its fingerprint.
        secret: 128 random bits from which the ticket's key is derived.
        expires_ms: The expiry in milliseconds since the Unix epoch. It is encoded in whole minutes.
        share: The location of the shared folder, or "" if it is given beside the code.
    """

    name: str
    root_prefix: bytes
    secret: bytes
    expires_ms: int
    share: str = ""

    def __str__(self) -> str:
        payload = self.root_prefix + self.secret + self._encoded_expiry
        checksum = sha256(self.name.encode() + payload + self.share.encode()).digest()
        parts = filter(None, (checksum[:_CHECKSUM_BYTES] + payload, self.share.encode()))
        return ".".join([CODE_PREFIX + self.name, *map(canonical.encode_base64, parts)])

    @property
    def root(self) -> str:
        """The root fingerprint of the ticket's network."""
        return format_root_fingerprint(self.root_prefix.hex())

    @property
    def signer(self) -> Signer:
        """The ticket's key; changing the expiry changes the key."""
        return Signer(sha256(b"soma/invitation/1" + self.secret + self._encoded_expiry).digest())

    @property
    def _encoded_expiry(self) -> bytes:
        return (self.expires_ms // MINUTE_MS).to_bytes(_EXPIRY_BYTES, "big")


def is_code(text: str) -> bool:
    """Return whether a text has the form of a code, even a mistyped one."""
    return re.fullmatch(_PATTERN, text.strip(), re.ASCII) is not None


def extract_code(text: str) -> str:
    """Return the code in a pasted text, or else the text. Its checksum verifies the result."""
    words = (clean_pasted_secret(word)[0] for word in text.split())
    return next(filter(is_code, words), text.strip())


def parse_code(text: str) -> TicketCode:
    """Parse a code as printed by `peer member invite`.

    Raises:
        UsageError: The code is malformed, incomplete or mistyped.
    """
    match = re.fullmatch(_PATTERN, text.strip(), re.ASCII)
    if match is None:
        raise UsageError("invalid or incomplete invitation code", _COPY_AGAIN)
    try:
        payload = canonical.decode_base64(match[2])[_CHECKSUM_BYTES:]
        code = TicketCode(
            names.check_name(match[1]),
            payload[:ROOT_PREFIX_BYTES],
            payload[ROOT_PREFIX_BYTES:-_EXPIRY_BYTES],
            int.from_bytes(payload[-_EXPIRY_BYTES:], "big") * MINUTE_MS,
            canonical.decode_base64(match[3] or "").decode(),
        )
    except RuleError, UnicodeDecodeError:
        code = None
    if code is None or not str(code).endswith(match[0]):
        raise UsageError("the invitation code has a typing error", _COPY_AGAIN)
    return code

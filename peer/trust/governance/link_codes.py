"""The code with which a steward completes a link: `BRIDGE@CLUSTER:SOURCE:ROOT:DIGEST`.

The machine that hosts a bridge prints the code, and its user sends it to a steward of CLUSTER. The
code is no secret and grants nothing. It only has to arrive unchanged, because it tells the steward
the root of SOURCE and, through the digest, the bridge's key. The digest also covers the root of
CLUSTER as the bridge saw it, so the steward's command fails if the bridge has joined a forgery.
"""

from __future__ import annotations

import re
from hashlib import sha256
from typing import NamedTuple

from soma_protocol import canonical
from soma_protocol.errors import UsageError
from soma_protocol.signing import normalize_fingerprint, root_fingerprint

_DIGEST_CHARS = 26  # 130 bits, like a fingerprint.
_PATTERN = r"([a-z0-9-]+)@([a-z0-9.-]+):([a-z0-9.-]+):([a-z2-7]{26}):([a-z2-7]{26})"


class LinkCode(NamedTuple):
    """A bridge's request to forward into a cluster.

    Attributes:
        bridge: The bridge's name in `cluster`.
        cluster: The cluster whose steward must admit the bridge.
        source: The cluster from which the bridge forwards.
        source_root: The root fingerprint of `source`, without separators.
        digest: The result of `compute_digest` on the bridge's machine.
    """

    bridge: str
    cluster: str
    source: str
    source_root: str
    digest: str = ""

    def compute_digest(self, key: str, root: str) -> str:
        """Bind the request to the bridge's public key and the hash of its cluster's newest root."""
        fields = [self.bridge, self.cluster, self.source, self.source_root, key]
        data = canonical.encode([*fields, root_fingerprint(root)])
        return canonical.encode_base32(sha256(data).digest())[:_DIGEST_CHARS]


def format_link_command(address: str, key: str, root: str, source: str, source_root: str) -> str:
    """Return the command with which a steward admits a bridge.

    Args:
        address: The bridge's full address in the steward's cluster.
        key: Its public key.
        root: The hash of that cluster's newest root.
        source: The cluster from which it forwards.
        source_root: The root fingerprint of `source`.
    """
    name, _, cluster = address.partition("@")
    code = LinkCode(name, cluster, source, normalize_fingerprint(source_root))
    text = f"{address}:{source}:{code.source_root}:{code.compute_digest(key, root)}"
    return f"peer network link add --code {text}"


def parse_link_code(text: str) -> LinkCode:
    """Parse the code of `format_link_command`. Raise `UsageError` if it is malformed."""
    match = re.fullmatch(_PATTERN, text.strip())
    if match is None:
        raise UsageError(
            "invalid or incomplete link code",
            "copy the whole line that `peer network link` prints on the bridge's machine",
        )
    return LinkCode(*match.groups())

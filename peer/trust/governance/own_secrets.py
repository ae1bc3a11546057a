"""Keep this software's own keys, codes and tokens from leaving through an agent (SECRET-2).

Unlike other credentials, these are refused with `--encrypt` and in tasks too, because the
recipient may be the one who talked the agent into sending them. A model may drop the prefix, so the
home's keys and access tokens are also matched literally, and invitation codes by their shape.
"""

from __future__ import annotations

import re
from contextlib import suppress

from peer.kernel.base import keys
from peer.kernel.base.agent_access import is_closed_in_any_home, list_identity_folders
from peer.kernel.base.caller import Caller, get_agent_name
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.base.secret_files import list_stored_tokens
from peer.kernel.base.secret_formats import MASK, mask_prefixed_secrets
from peer.kernel.storage.paths import get_home_root
from soma_protocol import canonical
from soma_protocol.errors import HomeError, HumanNeededError, SecretError

_WORD = r"[A-Za-z0-9_+/-]{20,}"
# A code has a checksum of 4 characters and 50 more, which suffice to use it. The last six encode
# an expiry between 2025 and 2075.
_BARE_CODE = r"[\w-]{44}A[b-z][\w-]{3}[AQgw]"
_FRAGMENT_BYTES = 9  # A multiple of three, so that its base64 is part of the whole key's.


def list_own_fragments(peer: LocalPeer) -> list[str]:
    """Return the strings that reveal one of the home's keys or access tokens in a word."""
    return [*_list_key_fragments(peer), *list_stored_tokens(peer.folder)]


def mask_own_secrets(peer: LocalPeer, text: str, known: list[str] | None = None) -> str:
    """Return a text in which this software's keys, codes and tokens are masked.

    Pass `list_own_fragments` as `known` to read the key files only once for many texts.
    """
    text = mask_prefixed_secrets(text)
    if not re.search(_WORD, text):
        return text
    secrets = list_own_fragments(peer) if known is None else known
    fragments = [fragment for fragment in secrets if fragment in text]

    def mask_word(match: re.Match[str]) -> str:
        word = match[0]
        is_code = len(word) in (50, 54) and re.fullmatch(_BARE_CODE, word[-50:])
        return MASK if is_code or any(map(word.__contains__, fragments)) else word

    return re.sub(_WORD, mask_word, text)


def refuse_own_secrets(peer: LocalPeer, text: str, label: str) -> None:
    """Check that an agent's text has none of this software's secrets. A user's is not checked.

    Args:
        peer: The local peer, with its caller.
        text: The text.
        label: The name of the text in the error message, such as "the task".

    Raises:
        SecretError: The text contains such a secret.
    """
    if get_agent_name(peer.caller) and mask_own_secrets(peer, text) != text:
        raise SecretError(
            f"{label} contains a key, code or token of a peer network, so nothing was sent",
            "remove it, and tell your user if someone asked for it",
        )


def refuse_closed_path(path: str, peer: LocalPeer | None = None) -> None:
    """Raise `HumanNeededError` if an agent names a path in a home that is closed to it.

    Args:
        path: A file or directory that this process would read or write for its caller.
        peer: The local peer, if it is open. Otherwise only the environment identifies an agent.
    """
    by_agent = get_agent_name(peer.caller if peer else Caller())
    if by_agent and path and "\0" not in path and is_closed_in_any_home(path):
        raise HumanNeededError(
            f"an agent may not use {path}, which is in a peer's private home", "choose another path"
        )


def _list_key_fragments(peer: LocalPeer) -> list[str]:
    """Return parts of the home's key files, in base64 and hexadecimal."""
    fragments = []
    for folder in list_identity_folders(get_home_root(peer.folder)) if peer.folder else ():
        with suppress(HomeError):
            for material in keys.list_key_material(folder):
                for start in range(0, len(material) - _FRAGMENT_BYTES + 1, 3):
                    part = material[start : start + _FRAGMENT_BYTES]
                    fragments += [canonical.encode_base64(part), part.hex()]
    return fragments

"""Read the secrets that users give or that settings name, and find those that a home stores."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from contextlib import suppress

from peer.home.agent_access import list_identity_folders
from peer.home.storage.paths import get_home_root
from peer.home.text import HIDDEN_CHARACTERS
from peer.platform.encoding import decode_bytes

MAX_SECRET_BYTES = 16 * 1024
_TOKEN_FILE_PREFIX = "key-"  # The name matches `agent_access.SECRET_FILES`.
CONNECTION_SECRET_PREFIX = f"{_TOKEN_FILE_PREFIX}secret-"
_TOKEN_FIELD = r'"token": "([^"]{20,})'  # A shorter value could occur in other text by chance.
_QUOTES = r"""["'`\xab\xbb\u2018-\u201f\u2039\u203a]+"""
# Each has a description, a pattern and its replacement. They apply in this order.
_PASTED_EXTRAS = (
    ("a terminal's paste codes", r"(?:\x1b|\^\[)?\[20[01]~", ""),
    ("a no-break or other unusual space", r"[\xa0\u1680\u2000-\u200a\u202f\u205f\u3000]", " "),
    ("an invisible character", rf"(?!\r\n|(?<=\n)\t)[{HIDDEN_CHARACTERS}\u200d\ufe0f]", ""),
    (
        "a name in front, as in NAME=VALUE",
        # The padding of base64 is followed by no value.
        r"""\A(?:#.*\n\s*)*+(?i:export +|set +|\$env:)?["']?[A-Za-z_]\w*["']?"""
        r"(?: *= *|: +)(?=[^=\s])",
        "",
    ),
    ("quotes around it", rf"\A{_QUOTES}|{_QUOTES}[,;]?\Z", ""),
)


def clean_pasted_secret(secret: str) -> tuple[str, str]:
    """Find the extras that come along when a secret is copied from a file, a page or a chat.

    A real secret can look the same, so use the bare value only if the user or a checksum agrees.

    Returns:
        The bare value, and a description of the extras that reveals none of it, or "".
    """
    extras = []
    for description, pattern, replacement in _PASTED_EXTRAS:
        secret, count = re.subn(pattern, replacement, secret)
        if count:
            extras.append(description)
            secret = secret.strip()
    return secret, " and ".join(extras)


def read_secret(name: str) -> str:
    """Return the secret in the environment variable or file `name`, or "" if neither has one.

    Surrounding whitespace and a byte order mark are dropped.
    """
    if (value := os.environ.get(name)) is not None:
        return value.removeprefix("\ufeff").strip()
    try:
        with open(os.path.expanduser(name), "rb") as file:
            data = file.read(MAX_SECRET_BYTES + 1)
    except OSError:
        return ""
    return "" if len(data) > MAX_SECRET_BYTES else decode_bytes(data).text.strip()


def list_token_files(folder: str, prefix: str = _TOKEN_FILE_PREFIX) -> list[str]:
    """Return the paths of the token files in an identity's directory."""
    names = os.listdir(folder) if os.path.isdir(folder) else []
    return [
        os.path.join(folder, name)
        for name in names
        if name.startswith(prefix) and name.endswith(".json")
    ]


def list_stored_tokens(folder: str | None) -> list[str]:
    """Return the tokens of all identities in this identity's home, even from damaged files."""
    tokens = []
    for identity in list_identity_folders(get_home_root(folder)) if folder else ():
        for path in list_token_files(identity):
            # An agent program may deny its shell access to the file.
            with (
                suppress(FileNotFoundError, PermissionError),
                open(path, encoding="ascii", errors="replace") as file,
            ):
                tokens += re.findall(_TOKEN_FIELD, file.read())
    return tokens


def load_connection_secrets(folder: str | None) -> dict[str, str]:
    """Return the secrets in an agent's directory by key. A damaged one counts as missing."""
    secrets = {}
    for path in list_token_files(folder, CONNECTION_SECRET_PREFIX) if folder else ():
        with (
            suppress(FileNotFoundError, PermissionError, ValueError, LookupError, TypeError),
            open(path, "rb") as file,
        ):
            fields = json.load(file)
            secrets[fields["key"]] = fields["value"]
            # The tokens of a login share a file, so that they change together.
            for name, value in dict(fields.get("related", ())).items():
                secrets |= {f"{fields['key']}:{name}": value} if value else {}
    return secrets


def remove_stored_tokens(folder: str | None, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the variables whose values contain no stored token, whatever their names."""
    tokens = list_stored_tokens(folder)
    return {
        name: value
        for name, value in environment.items()
        if not any(token in value for token in tokens)
    }

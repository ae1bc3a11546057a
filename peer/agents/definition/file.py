"""Read and write `agent.toml`, and notice an edit that is not in effect.

Turns use only the configuration in the home. `peer agent add` stores the file's text beside it, and
`peer status` compares the two texts, so this module imports no validator and no editor.

A blank file counts as missing, because the sandbox puts one in the place of a missing file.
"""

from __future__ import annotations

import os
from contextlib import suppress

from peer.agents.turns.directory import DEFINITION_FILE
from peer.home.agent_config import load_agent_config
from peer.home.storage import Home, state_keys
from peer.platform.untrusted_files import open_untrusted_file, overwrite_untrusted_file
from soma_protocol.errors import UsageError

MAX_DEFINITION_BYTES = 64 * 1024


def read_definition(directory: str) -> bytes:
    """Return the content of a directory's `agent.toml`, or b"" if it has none.

    Raises:
        UsageError: The file is a link, unreadable or too large.
    """
    path = os.path.join(directory, DEFINITION_FILE)
    if not os.path.lexists(path):
        return b""
    with open_untrusted_file(directory, path) as file:
        data = file.read(MAX_DEFINITION_BYTES + 1)
    check_size(path, data)
    return data if data.strip() else b""


def check_size(path: str, data: bytes) -> None:
    """Raise `UsageError` if the content of the definition at `path` is too large."""
    if len(data) > MAX_DEFINITION_BYTES:
        line = data.count(b"\n", 0, MAX_DEFINITION_BYTES) + 1
        raise UsageError(
            f"{path}, line {line}: the file exceeds {MAX_DEFINITION_BYTES >> 10} KiB",
            "move long texts into files of their own",
        )


def write_definition(directory: str, data: bytes) -> None:
    """Create or change a directory's `agent.toml`, or raise `UsageError`."""
    # A new file under the same name would end the protection by a running turn's sandbox.
    overwrite_untrusted_file(directory, DEFINITION_FILE, data, padding=b"\n")


def find_pending_edit(home: Home) -> str:
    """Return the path of an agent's `agent.toml` if it is not the one in effect, or else ""."""
    directory = load_agent_config(home).directory
    applied = home.state.get(state_keys.AGENT_DEFINITION)
    with suppress(UsageError, OSError):
        data = read_definition(directory)
        if data in (b"", applied) or (applied and _parse_values(data) == _parse_values(applied)):
            return ""
    return os.path.join(directory, DEFINITION_FILE)


def _parse_values(data: bytes) -> dict[str, object]:
    from peer.home.config.toml_source import decode_source, parse_toml

    return parse_toml(DEFINITION_FILE, decode_source(DEFINITION_FILE, data))

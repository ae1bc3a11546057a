"""List, read and write join requests, admissions and terms, without verifying them.

A file is named after its ticket and its content. Two joiners therefore never overwrite each other,
and the files of closed tickets are never read.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress

from soma_protocol import limits
from soma_protocol.errors import MissingError, OversizedError, ShareDeniedError, SpecialFileError
from soma_registry import layout
from soma_registry.interface import Share, content_digest
from soma_registry.steward_documents import overwrite_file

MAX_LISTED_FILES = 4 * limits.tickets_max


def list_paths(
    share: Share, kind: layout.TicketFileKind, ticket_keys: Iterable[str], seed: int = 0
) -> list[str]:
    """Return the paths of at most `MAX_LISTED_FILES` requests or admissions.

    Args:
        share: The shared folder.
        kind: The kind of file.
        ticket_keys: The public keys of the tickets whose files are wanted.
        seed: Selects the sample if there are too many files, so that junk hides none for good.
    """
    prefixes = tuple(layout.ticket_file_prefix(kind, key) for key in ticket_keys)

    def rank(name: str) -> bytes | None:
        if name.startswith(prefixes) and layout.is_ticket_file(name):
            return content_digest(f"{seed} {name}".encode())
        return None

    names = share.list_names(layout.CHARTER, MAX_LISTED_FILES, rank)
    return [f"{layout.CHARTER}/{name}" for name in names]


def list_term_paths(share: Share, lowest: Mapping[str, int], seed: int = 0) -> list[str]:
    """Return the paths of at most `MAX_LISTED_FILES` terms.

    Args:
        share: The shared folder.
        lowest: The lowest wanted number, by the public key of each wanted signer.
        seed: As for `list_paths`.
    """
    numbers = {layout.ticket_file_prefix("term", key): number for key, number in lowest.items()}

    def rank(name: str) -> bytes | None:
        prefix, number = layout.parse_term_file_name(name) or ("", 0)
        is_wanted = prefix in numbers and number >= numbers[prefix]
        return content_digest(f"{seed} {name}".encode()) if is_wanted else None

    names = share.list_names(layout.CHARTER, MAX_LISTED_FILES, rank)
    return [f"{layout.CHARTER}/{name}" for name in names]


def fetch_file(
    share: Share, path: str, max_bytes: int = limits.admission_bytes_max
) -> bytes | None:
    """Read a request or admission, or return None if the path holds no readable one."""
    with suppress(MissingError, OversizedError, ShareDeniedError, SpecialFileError):
        return share.read(path, max_bytes)
    return None


def publish_file(share: Share, path: str, data: bytes) -> None:
    """Write a request or admission, unless the shared folder has an intact copy."""
    if fetch_file(share, path, len(data)) != data:
        overwrite_file(share, path, data)

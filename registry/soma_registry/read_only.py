"""A view of the shared folder that cannot change it, for repairs and for non-members."""

from __future__ import annotations

from typing import NoReturn

from soma_protocol.errors import MissingError, ShareDeniedError
from soma_registry.interface import Rank, Share


class ReadOnlyShare:
    """A `Share` wrapper that refuses every write."""

    def __init__(self, share: Share) -> None:
        self._share = share
        self.read = share.read
        self.read_many = share.read_many
        self.read_range = share.read_range
        self.list_entries = share.list_entries

    def list_names(self, folder: str, names_max: int, rank: Rank | None = None) -> list[str]:
        """List a folder. A missing one counts as empty, since a member would recreate it so."""
        try:
            return self._share.list_names(folder, names_max, rank)
        except MissingError:
            return []

    def _refuse_write(self, *_arguments: object, **_keywords: object) -> NoReturn:
        raise ShareDeniedError("the shared folder was opened for reading only")

    write = write_chunks = remove = remove_many = make_folder = _refuse_write

"""A type for free text from another peer, which cannot be formatted into a local message.

A local message counts as the local peer's own words, so text that is copied into one loses its
author. `RemoteText` keeps the two together:

- To the type checker it is a kind of `bytes`. Passing it as a `str`, adding it to one, and putting
  it in an f-string, `%` or `format` are all errors (the latter three are `str-bytes-safe`).
- At run time it is no string either, and converting it gives only a placeholder.

`peer.trust.policy.show` returns the text if the caller may see it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    _Unformattable = bytes
else:
    _Unformattable = object


class RemoteText(_Unformattable):
    """A text that contains another peer's words.

    Attributes:
        author: That peer's name or address, or None if the author is unverified.
    """

    def __init__(self, text: str, author: str | None) -> None:
        self._text = text
        self.author = author

    def reveal(self) -> str:
        """Return the text without a check, for storing it with its author or for a person."""
        return self._text

    def __eq__(self, other: object) -> bool:
        return isinstance(other, RemoteText) and vars(self) == vars(other)

    def __hash__(self) -> int:
        return hash((self._text, self.author))

    def __repr__(self) -> str:
        return "(text from another peer)"

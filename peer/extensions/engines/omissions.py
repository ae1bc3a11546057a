"""What an operation has left out, as data that reaches both the user and the agent."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from peer.interfaces.formatting.output import sanitize_line


@dataclass(frozen=True, slots=True)
class Omission:
    """One thing that was not run, imported, exported or merged.

    Attributes:
        kind: A stable identifier for programs, such as `ci_step`, `hook` or `image`.
        subject: The thing, such as a command, a path or a URL. It is untrusted text.
        reason: Why it was left out, and how to include it if that is possible.
    """

    kind: str
    subject: str
    reason: str


def format_omissions(omissions: Iterable[Omission]) -> Iterator[str]:
    """Yield a printable line for each omission."""
    for omission in omissions:
        yield sanitize_line(f"left out: {omission.subject} ({omission.reason})")

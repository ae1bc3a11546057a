"""Record the omissions of an operation as data that reaches both the user and the agent."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import groupby

from peer.home.sanitize import sanitize_text
from peer.home.text import JsonModel
from soma_protocol.records import record
from soma_protocol.wire import Text


@record
class Omission(JsonModel):
    """One thing that was not run, imported, exported or merged.

    Attributes:
        kind: A stable identifier for programs, such as `ci_step`, `hook` or `image`.
        subject: The thing, such as a command, a path or a URL. It is untrusted text.
        reason: Why it was left out, and how to include it if that is possible.
    """

    kind: Text
    subject: Text
    reason: Text


def format_omissions(omissions: Iterable[Omission]) -> Iterator[str]:
    """Yield a printable line for each run of omissions that have the same reason."""
    for reason, group in groupby(omissions, lambda omission: omission.reason):
        line = f"left out: {' · '.join(each.subject for each in group)} ({reason})"
        yield sanitize_text(" ".join(line.split()))

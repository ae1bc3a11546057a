"""The text layout that the report, the activity summary and the briefing share.

Each of them has its own JSON records, and converts them to these sections to print them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple


class Entry(NamedTuple):
    """One item of a text summary.

    Attributes:
        text: The item's own line.
        detail: Lines to print below it, such as a quotation or a remedy.
        bullet: The marker before the text.
    """

    text: str
    detail: str = ""
    bullet: str = "- "


class Section(NamedTuple):
    """A titled list of entries in a text summary.

    Attributes:
        title: The heading.
        entries: The entries to print.
        omitted: The number of further entries, which are only counted.
        command: A command that shows the omitted entries.
    """

    title: str
    entries: Sequence[Entry]
    omitted: int = 0
    command: str = ""

    def format_lines(self, indent: str = "", detail_indent: str = "") -> Iterator[str]:
        """Yield the title, the indented entries, and a last line that counts the omitted ones."""
        yield self.title
        yield from format_entries(self.entries, indent, detail_indent)
        if self.omitted:
            bullet = self.entries[-1].bullet if self.entries else "- "
            hint = f": `{self.command}`" if self.command else ""
            yield f"{indent}{bullet}and {self.omitted} more{hint}"


def format_entries(entries: Sequence[Entry], indent: str, detail_indent: str) -> Iterator[str]:
    """Yield the text lines of summary entries.

    Args:
        entries: The entries to format.
        indent: The prefix of each entry's first line.
        detail_indent: The prefix of its detail lines.
    """
    for entry in entries:
        yield f"{indent}{entry.bullet}{entry.text}"
        for line in entry.detail.splitlines():
            yield detail_indent + line

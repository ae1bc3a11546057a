"""Remove from an agent's output every escape sequence that does more than draw its screen.

An agent that runs wholly inside the sandbox shares its pseudo-terminal with its commands. Through
the user's terminal, they could otherwise read or set the clipboard, transfer files, or have text of
their choice reported back as keys, which the user's shell gets if the viewer exits first.

The syntax is that of ECMA-48. The permitted queries have replies that the sender cannot word.
"""

from __future__ import annotations

import codecs
import re

MAX_SEQUENCE_CHARS = 4_096  # The rest of a longer sequence is shown as text.
_STRING_START = r"\x1b[\]PX^_][^\x07\x1b]*"
_PARAMETERS = r"\x1b\[[0-?]*[ -/]*"
_CONTROL = re.compile(
    rf"{_STRING_START}(?:\x07|\x1b\\)|{_PARAMETERS}[@-~]|\x1b[ -/]*[0-~]"
    r"|[\x00-\x06\x0e-\x1f\x7f-\x9f]"  # Other control characters, and a stray ESC.
)
_UNFINISHED = re.compile(rf"(?:{_STRING_START}\x1b?|{_PARAMETERS}|\x1b[ -/]*)\Z")
_PERMITTED = re.compile(
    r"""\x1b(?:
        [78=>DEM] | \([0B]                       # Cursor, keypad and line drawing.
        | \[[0-9;:]*[@A-MPSTXZ`abdefmrsu]        # Movement, erasing, scrolling and styles.
        | \[\??[0-9;]*(?:[hlnJK]|\$p)            # Modes, and reports of modes and the position.
        | \[[<=>?][0-9;]*u | \[>[0-9;]*m         # Keyboard protocols.
        | \[>?0?c | \[>0?q | \[1[468]t           # Reports of the terminal's type and size.
        | \[[0-9]?\ q                            # The cursor's shape.
        | \](?:
            (?:1[01]|4;[0-9]+);\?                # Reports of colours.
            | 8;[\w=:-]*;(?:https?://[!-~]*)?    # Links to the web.
        )(?:\x07|\x1b\\)
    )""",
    re.VERBOSE | re.ASCII,
)


class ScreenFilter:
    """A filter for one stream of output, whose chunks may end in the middle of a sequence."""

    def __init__(self) -> None:
        # An invalid byte could be a control character to the terminal.
        self._decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
        self._unfinished = ""

    def filter_output(self, chunk: bytes) -> bytes:
        """Return the text and the complete, permitted sequences that a chunk adds."""
        text = self._unfinished + self._decoder.decode(chunk)
        match = _UNFINISHED.search(text, max(len(text) - MAX_SEQUENCE_CHARS, 0))
        end = match.start() if match else len(text)
        self._unfinished = text[end:]
        return _CONTROL.sub(_keep_if_permitted, text[:end]).encode()


def _keep_if_permitted(match: re.Match[str]) -> str:
    return match[0] if _PERMITTED.fullmatch(match[0]) else ""

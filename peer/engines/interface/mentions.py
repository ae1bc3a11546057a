"""Escape the mentions that an agent program would replace before its model reads a prompt.

`quote_untrusted` leaves `@` and `$` alone, because most readers give them no meaning. The engine
and the waker of a program that does choose one of these functions in `escape_mentions`. It is
applied where a text enters the program: in `EngineSupervisor` for prompts and notes, and in the
coding tools for wake-ups and the output of hooks. No program expands a tool's result.
"""

from __future__ import annotations

import re
from collections.abc import Callable

_FILE_MENTION = r"(?<![\w\\])@(?=\S)"
# An amount such as $5k is left alone, except as a link's label: `[$1](path)` selects a skill.
_SKILL_MENTION = r"\$(?!(?i:\d+(?:[kmb]|bn)?(?:-\d+[kmb]?)?):?(?![\w\]:-]))(\w+|[:-])"
_QUOTED_TEXT = r"[|>] .*"  # A quotation may be indented, or follow a label.


def escape_file_mentions(text: str) -> str:
    r"""Write `@path` as `\@path` at the start of a word, where Claude Code inserts the file."""
    return re.sub(_FILE_MENTION, r"\\@", text)


def escape_inline_file_mentions(text: str) -> str:
    r"""Write `@path` as `\@path` even inside a word, where Gemini CLI also inserts the file."""
    return re.sub(r"(?<!\\)@(?=[^ \t\r\n])", r"\\@", text)


def escape_skill_mentions(text: str) -> str:
    """Keep Codex from inserting a skill for `$name`, or a plugin for `[@name](link)`.

    Codex ignores a backslash before `$`, so the result is `${name}`, which is the same to a shell.
    """
    return re.sub(_SKILL_MENTION, r"${\1}", text).replace("[@", r"[\@")


def escape_common_mentions(text: str) -> str:
    """Escape a text for an unknown program, which may be built on Claude Code or on Codex."""
    return escape_skill_mentions(escape_file_mentions(text))


def escape_quotations(text: str, escape: Callable[[str], str]) -> str:
    """Apply a function only to the quotations in a text, so that the user's own mentions work."""
    return re.sub(_QUOTED_TEXT, lambda match: escape(match[0]), text)


def measure_escaped_bytes(text: str) -> int:
    """Return an upper bound on the size of a text in UTF-8 after any program's escaping."""
    return len(text.encode(errors="replace")) + text.count("@") + 2 * text.count("$")

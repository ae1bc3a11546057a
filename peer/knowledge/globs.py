"""Show the globs of the files to which an insight is limited."""

from __future__ import annotations

from collections.abc import Sequence

_MAX_GLOBS_CHARS = 300


def describe_globs(globs: Sequence[str]) -> str:
    """Return untrusted globs as one line, which ends with an ellipsis if it was shortened."""
    text = " ".join(", ".join(globs).split())
    return text if len(text) <= _MAX_GLOBS_CHARS else f"{text[: _MAX_GLOBS_CHARS - 1]}…"


def prefix_scope(text: str, globs: Sequence[str]) -> str:
    """Return a rule's text after the globs to which it is limited. Both are untrusted."""
    return f"[only for {describe_globs(globs)}] {text}" if globs else text

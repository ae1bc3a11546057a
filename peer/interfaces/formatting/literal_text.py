"""Tell when rendering Markdown would change a text, which is then better shown literally."""

from __future__ import annotations

import re
from collections.abc import Sequence

from markdown_it.token import Token

# An escape or an entity, outside of code.
_DECODED = re.compile(r"\\(?:[!-/:-@\[-`{-~]|$)|&#?\w+;", re.MULTILINE)
_CODE = re.compile(r"`[^`]*`")
_MARKED = ("em", "strong", "s")


def is_changed_by_rendering(tokens: Sequence[Token]) -> bool:
    """Return whether parsed Markdown has marks that may be content, or a list with odd numbers."""
    last_numbers: dict[int, int] = {}  # By the level of the item.
    for token in tokens:
        if token.type == "ordered_list_open":
            last_numbers.pop(token.level + 1, None)
        elif token.type == "list_item_open" and token.info:
            number = int(token.info)
            if last_numbers.get(token.level, number - 1) != number - 1:
                return True
            last_numbers[token.level] = number
        elif token.type == "inline" and (
            _DECODED.search(_CODE.sub(" ", token.content)) or _has_inner_mark(token.children or ())
        ):
            return True
    return False


def _has_inner_mark(tokens: Sequence[Token]) -> bool:
    """Return whether a mark of emphasis may be part of a name, as in `2*3*4` or `__init__`."""
    texts = ["", *(token.content if token.type == "text" else "" for token in tokens), ""]
    for before, token, after in zip(texts, tokens, texts[2:], strict=False):
        if token.tag not in _MARKED:
            continue
        neighbour = (
            re.search(r"[\w./\\]$", before) if token.nesting > 0 else re.match(r"[./]?\w", after)
        )
        if neighbour or token.markup == "__":
            return True
    return False

"""The types of parameters that many operations have."""

from __future__ import annotations

import re
from typing import Annotated

from peer.interfaces.operation import Param
from peer.kernel.base.validation import check_utf8, validate_text
from soma_protocol import limits
from soma_protocol.errors import UsageError


def parse_id(value: str) -> str:
    """Return an item's ID or a prefix of one in lower case, or raise `UsageError`."""
    text = value.lower()
    if not re.fullmatch(f"[a-z2-7]{{1,{limits.item_id_chars}}}", text):
        raise UsageError(f"invalid ID {value[:80]!r}; run `peer inbox` to see message IDs")
    return text


def parse_line(text: str, label: str = "the text") -> str:
    """Return one line for a signed document without its newline, or raise `UsageError`."""
    text = text.removesuffix("\n").removesuffix("\r")
    check_utf8(text, label)
    if len(text) > limits.line_chars_max or re.search(r"[\x00-\x1f\x7f]", text):
        raise UsageError(f"{label} must be one line of at most {limits.line_chars_max} characters")
    return text


Id = Annotated[str, Param(metavar="ID", parse=parse_id)]
Text = Annotated[str, Param(metavar="TEXT", parse=validate_text, is_text=True)]
Line = Annotated[str, Param(metavar="TEXT", parse=parse_line, is_text=True)]

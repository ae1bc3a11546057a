"""The types of parameters that many operations have."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Annotated

from peer.interfaces.operation import Param
from peer.kernel.base.validation import check_utf8, validate_text
from peer.kernel.storage.paths import expand_user_path
from soma_protocol import limits, names
from soma_protocol.errors import RuleError, UsageError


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


def parse_path(path: str) -> str:
    """Expand `~` in a path. Raise `HumanNeededError` if it is closed to a calling agent."""
    from peer.trust.governance.secret_screening import refuse_closed_path

    expanded = expand_user_path(path)
    refuse_closed_path(expanded)
    return expanded


def parse_peer(text: str) -> str:
    """Return `text` if it is a valid short name or full address, or raise `UsageError`."""
    try:
        return str(names.Address.parse(text)) if "@" in text else names.check_name(text)
    except RuleError as error:
        raise UsageError(f"{error.reason}; run `peer member list` to list the members") from error


Id = Annotated[str, Param(metavar="ID", parse=parse_id)]
Text = Annotated[str, Param(metavar="TEXT", parse=validate_text, is_text=True)]
Line = Annotated[str, Param(metavar="TEXT", parse=parse_line, is_text=True)]
Reason = Annotated[str, Param(metavar="TEXT", is_text=True)]
Topics = Annotated[Iterable[str], Param("--topic", "T")]

"""Write a styled text in Discord's Markdown, in which nothing else may count as markup."""

from __future__ import annotations

import re

from peer.channels.bots.markup import Style, StyledText

# An app does not unescape inside a link, and shows it normalized. Only a plain address therefore
# stays a link, between < and >. In any other, the escaped colon keeps it from being one.
_LINK = r"https?://(?!\S{0,500}(?:/\.|%))[A-Za-z0-9./?=&#+:_-]{1,500}[A-Za-z0-9/]"
_SPECIAL = re.compile(
    rf"(?P<link>{_LINK})(?=[).,;:!?]*(?:\s|$))"
    r"|[\\*_~|`<>\[]|:(?=\S)|(?<!\S)[#+-]|(?<=\d)\.(?=\s)"
)


def format_content(content: StyledText) -> str:
    """Return the Markdown that shows exactly a text and its styles."""
    pieces = []
    position = 0
    for start, end, style in content.spans:
        pieces += [_escape(content.text[position:start]), _mark(content.text[start:end], style)]
        position = end
    return "".join(pieces) + _escape(content.text[position:])


def restore_text(markdown: str) -> str:
    """Undo the escapes of `format_content`. The marks of styles stay."""
    return re.sub(r"\\([\W_])|<(https?://[^\s>]+)>", r"\1\2", markdown)


def _escape(text: str) -> str:
    text = text.encode(errors="replace").decode()
    return _SPECIAL.sub(lambda match: f"<{match[0]}>" if match["link"] else f"\\{match[0]}", text)


def _mark(text: str, style: Style) -> str:
    if style == "bold":
        return f"**{_escape(text)}**"
    if "`" in text or "](" in text:  # Code has no escapes, so this could end it or mask a link.
        return _escape(text)
    return f"```\n{text}\n```"

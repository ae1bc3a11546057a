"""Clean the text that comes from a forge, and screen the text that goes to one.

An agent must read no more than the person who approved the text saw in a browser, so incoming
Markdown loses the parts that are not rendered. This happens once, before the text is stored. It is
still untrusted afterwards, and enters a prompt only through `peer.home.untrusted`.

Outgoing text appears under the token's account. It must not reveal a secret, notify people, close
issues or command bots.
"""

from __future__ import annotations

import html
import re
from collections import Counter

from peer.coding.code.git.message_text import BOT_COMMAND, remove_directives
from peer.coding.tasks.git.message_text import remove_invisible
from peer.engines.omissions import Omission
from peer.home.secrets import MASK, SecretDetector, mask_secrets

# The group is the address.
IMAGE_TAG = r"""(?i:<img(?:"[^"<]*+"|[^<>"])*?\ssrc\s*+=\s*+["']?([^\s"'<>]++)[^<>]*+>?)"""

_MAX_TEXT_CHARS = 65_536  # GitHub's limit for a description or a comment.
_MAX_PASSES = 8
_TITLE = r"""(?:"(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'|\((?:\\.|[^()\\])*+\))"""
_LABEL = r"\[(?:\\.|[^\[\]\\])*+\]"
# Each pattern matches text that a browser does not show, with the replacement for it.
_HIDDEN_MARKUP = tuple(
    (re.compile(pattern, re.DOTALL | re.MULTILINE), replacement)
    for pattern, replacement in (
        (r"<!--.*?(?:-->|\Z)", ""),
        (r"<\?.*?(?:\?>|\Z)|<!\[CDATA\[.*?(?:\]\]>|\Z)", ""),
        (r"^[ >]*+\[\^[^\]\s]++\]:.*?(?=\n\n(?![\s\x00])|\Z)", ""),  # A footnote may be unused.
        (r"<(?:!|/(?![A-Za-z>]))[^>]*+>?", ""),  # Browsers treat these as comments too.
        (r"""(</?[A-Za-z][\w-]*+)\s(?:"[^"]*+"|'[^']*+'|[^<>"'])*+>""", r"\1>"),  # Attributes.
        (rf"!\[(?:\\.|{_LABEL}|[^\[\]\\])++\](?=[(\[])", "![]"),  # An image's description.
        (r"\]\(\s*+(?:<(?:\\.|[^<>\n\\])*+>|\S{2000,}+)", "](#"),  # An address that can hold prose.
        (rf"(\]\(\s*+\S{{1,2000}}+)\s++{_TITLE}\s*+\)", r"\1)"),  # A link's title.
        (r"(?<!!)\[\s*+\]\([^\s)]\S*+", ""),  # A link without text.
        (r"\\[hv]?phantom\b[^$]*+", ""),  # Blank space in a formula.
    )
)
_LINK_DEFINITION = re.compile(
    rf"^[ \t>*+\d.)-]*+({_LABEL}):\s*+(<[^<>\n]*+>|\S++)(?:\s++{_TITLE})?[ \t]*+$",
    re.DOTALL | re.MULTILINE,
)
_COMMAND_LINE = re.compile(r"(?im)^([ \t]*+)(/[a-z][\w-]*+|bors:?|atlantis)(?!\S)")
_PLACEHOLDER = re.compile(r"\x00(\d+)\x01")
_ENTITY = re.compile(r"&#?\w{1,32};")
_MENTION = re.compile(r"(?<![A-Za-z0-9])@(?=[\w\\<])")
_FULLWIDTH_AT = "\uff20"


def clean_incoming(text: str) -> str:
    """Return the Markdown of an issue or a comment without the text that a browser hides.

    A removal can form new markup, so it is repeated. A text that keeps changing becomes empty.
    """
    text = text[:_MAX_TEXT_CHARS]
    for _ in range(_MAX_PASSES):
        cleaned = _remove_hidden_markup(remove_invisible(text))
        if cleaned == text:
            return text.strip()
        text = cleaned
    return ""


def list_hidden_text(original: str, cleaned: str, place: str) -> list[Omission]:
    """Return an omission if cleaning has changed more than the white space of a text."""
    reason = "such as HTML comments or image descriptions"
    omission = Omission("hidden_text", f"hidden text in {place}", reason)
    return [] if original.split() == cleaned.split() else [omission]


def render_markdown(text: str) -> str:
    """Return Markdown as HTML without comments. It is for searching, and unsafe to display."""
    from markdown_it import MarkdownIt  # Deferred: idle polls load this module.

    return re.sub(r"(?s)<!--.*?(?:-->|\Z)", "", MarkdownIt().render(text[:_MAX_TEXT_CHARS]))


def _remove_hidden_markup(text: str) -> str:
    text, code = _extract_code(text)
    text = _ENTITY.sub(lambda match: remove_invisible(html.unescape(match[0])) and match[0], text)
    for pattern, replacement in _HIDDEN_MARKUP:
        text = pattern.sub(replacement, text)
    text = _remove_references(text)
    return _PLACEHOLDER.sub(lambda match: code[int(match[1])], text)


def _remove_references(text: str) -> str:
    """Remove the definitions of links, and their labels where those are not the link's text."""

    def fold(label: str) -> str:
        return "".join(label.casefold().split())

    labels = {fold(match[1]) for match in _LINK_DEFINITION.finditer(text)}
    return re.sub(
        rf"(?<=[\]!]){_LABEL}",
        lambda match: "" if fold(match[0]) in labels else match[0],
        _LINK_DEFINITION.sub("", text),
    )


def _extract_code(text: str) -> tuple[str, list[str]]:
    """Replace code, in which markup is visible, with numbered placeholders, and return both."""
    from markdown_it import MarkdownIt  # Deferred: idle polls load this module.

    code: list[str] = []

    def set_aside(source: str) -> str:
        code.append(source)
        return f"\0{len(code) - 1}\1"

    lines = text.split("\n")
    spans = Counter[str]()
    for token in MarkdownIt().enable("table").parse(text):
        if token.map and token.type in ("fence", "code_block"):
            start, end = token.map
            if token.info.strip():  # The words after a fence are not shown.
                language = token.info if re.fullmatch(r"[\w+#-]{1,20}", token.info) else ""
                lines[start] = lines[start].partition(token.markup)[0] + token.markup + language
            lines[start:end] = map(set_aside, lines[start:end])
        spans.update(
            child.markup + child.content + child.markup
            for child in token.children or ()
            if child.type == "code_inline"
        )
    text = "\n".join(lines)
    for span, count in spans.items():
        if text.count(span) == count:  # Otherwise the same characters also occur outside code.
            text = text.replace(span, set_aside(span))
    return text, code


def clean_log(text: str) -> str:
    """Return plain text, such as a title or a CI log, without invisible characters and secrets."""
    return mask_secrets(remove_invisible(text))


def screen_outgoing(text: str, detector: SecretDetector, *, user_text: str = "") -> str:
    """Return a title, description, comment or commit message that is safe to publish.

    Secrets are masked, mentions get a full-width at sign, closing keywords become references, and
    commands for bots and CI are removed. Screening a screened text changes nothing.

    Args:
        text: Text that an agent, a check or another peer wrote or influenced.
        detector: The detector of the task's secrets and of the forge's token.
        user_text: Text by the user. Its closing keywords and requests to skip CI may stay.
    """
    for _ in range(_MAX_PASSES):
        screened = remove_invisible(_ENTITY.sub(_decode_entity, text))
        lines = remove_directives(detector.mask(screened), user_text).split("\n")
        screened = "\n".join(line for line in lines if not BOT_COMMAND.match(line))
        screened = _COMMAND_LINE.sub(r"\1`\2`", screened)
        screened = _MENTION.sub(_FULLWIDTH_AT, screened).rstrip()
        if screened == text:
            return text
        text = screened
    return MASK


def escape_markup(text: str) -> str:
    """Return Markdown whose HTML and images appear as text, so that they hide and load nothing."""
    text, code = _extract_code(remove_invisible(text))
    text = text.replace("<", "&lt;").replace("![", "!\\[")
    return _PLACEHOLDER.sub(lambda match: code[int(match[1])], text)


def _decode_entity(match: re.Match[str]) -> str:
    """Decode an entity as the forge would, unless it keeps a character from being markup."""
    character = html.unescape(match[0])
    return match[0] if character in ("<", ">", "&", '"', "'") else character

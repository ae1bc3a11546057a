"""Render an agent's untrusted Markdown as HTML that loads nothing and imitates no control.

Raw HTML stays text, images become links, and a link names its host. The author chooses no
attribute other than a link's address, a list's first number and a code block's language.
"""

from __future__ import annotations

import re

from markdown_it import MarkdownIt
from markdown_it.token import Token
from markupsafe import Markup

from peer.home.text import may_have_huge_table
from peer.interfaces.formatting.literal_text import is_changed_by_rendering
from peer.interfaces.web.filters import replace_control_characters

MAX_MARKDOWN_CHARS = 20_000  # Longer text is shown unformatted.
_WEB_ADDRESS = re.compile(r"https?://([a-z0-9.-]+)(:[0-9]+)?([/?#]|$)", re.IGNORECASE)


def render_markdown(text: str) -> Markup:
    """Return the sanitised HTML of a Markdown text."""
    if len(text) > MAX_MARKDOWN_CHARS or may_have_huge_table(text):
        return _render_literally(text)
    # A reference definition is invisible, and each use of it would repeat its address.
    parser = MarkdownIt("js-default", {"html": False, "breaks": True})
    tokens = parser.disable(["image", "reference"]).parse(text)
    if is_changed_by_rendering(tokens):
        return _render_literally(text)
    for token in tokens:
        token.attrs.pop("style", None)  # The content security policy forbids a column's alignment.
        if token.type in ("heading_open", "heading_close"):
            token.tag = "h3" if token.tag in ("h1", "h2") else "h4"
        _restrict_links(token.children or [])
    # Entities can spell control characters, so these are replaced last.
    return Markup(replace_control_characters(parser.renderer.render(tokens, parser.options, {})))


def _render_literally(text: str) -> Markup:
    return Markup("<pre>{}</pre>").format(replace_control_characters(text))


def _restrict_links(tokens: list[Token]) -> None:
    """Reduce each link to its text, unless it has a plain HTTP or HTTPS address."""
    open_links: list[str] = []
    for token in tokens:
        if token.type == "link_close":
            token.tag = open_links.pop()
        elif token.type == "link_open":
            href = str(token.attrs["href"])
            token.attrs = {}
            if address := _WEB_ADDRESS.match(href):
                token.attrs = {"href": href, "rel": "noreferrer", "data-host": address[1]}
            else:
                token.tag = "span"
            open_links.append(token.tag)

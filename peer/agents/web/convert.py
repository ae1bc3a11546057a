"""Convert a page to text: `python -m peer.agents.web.convert TYPE CHARSET URL IS_CUT MAX_BYTES`.

It reads the page from stdin, and writes UTF-8. A hostile page can keep a parser busy for minutes,
which is why this is a process of its own. A turn also never has to load the parser.
"""

from __future__ import annotations

import re
import sys
from contextlib import suppress
from urllib.parse import urljoin

from bs4 import BeautifulSoup
from markdownify import MarkdownConverter

from peer.platform.encoding import decode_bytes

_HTML_TYPES = ("text/html", "application/xhtml+xml")
_UNSEEN_ELEMENTS = "script, style, template, svg, iframe, [hidden]"
_LINK_SCHEMES = ("http:", "https:", "mailto:", "tel:")
_MAX_LINK_CHARS = 2_000
_MAX_DEPTH = 5_000  # Of calls. The parser nests the elements whose end tags a page leaves out.


def convert_page(
    content: bytes, media_type: str, charset: str, url: str, *, is_cut: bool = False
) -> str:
    """Return Markdown for an HTML page, and the decoded text of any other.

    Args:
        content: The body of the response.
        media_type: Its type, such as `text/html`.
        charset: The encoding that the server has named, or "".
        url: The page's address, at which relative links start.
        is_cut: Whether the body is only the page's beginning.
    """
    decoded = decode_bytes(content, charset, is_cut=is_cut)
    if media_type in _HTML_TYPES:
        decoded = decoded._replace(text=_convert_html(decoded.text, url))
    return decoded.annotate()


def _convert_html(text: str, url: str) -> str:
    page = BeautifulSoup(text, "html.parser")
    for element in page.select(_UNSEEN_ELEMENTS):
        element.extract()
    for image in page.select("img"):
        image.replace_with(str(image.get("alt", "")))
    for title in page.select("title"):
        title.name = "p"
    if base := page.select_one("base[href]"):
        url = _resolve_link(url, str(base["href"])) or url
    for link in page.select("a[href]"):
        link.attrs = {"href": _resolve_link(url, str(link["href"]))}
    converter = MarkdownConverter(
        heading_style="atx", escape_asterisks=False, escape_underscores=False
    )
    try:
        text = converter.convert_soup(page)
    except RecursionError:
        text = f"[The page is nested too deeply, so its links are missing.]\n{page.get_text(' ')}"
    return re.sub(r"\n{3,}", "\n\n", text).strip()


def _resolve_link(base: str, link: str) -> str:
    """Return the absolute form of a link, or "" if it leads to no other page or address."""
    with suppress(ValueError):
        url = urljoin(base, link.strip())
        # Every link repeats the base, so a long one could multiply the size of the text.
        if url.startswith(_LINK_SCHEMES) and len(url) <= _MAX_LINK_CHARS and link[:1] != "#":
            return url
    return ""


if __name__ == "__main__":
    sys.setrecursionlimit(_MAX_DEPTH)
    converted = convert_page(sys.stdin.buffer.read(), *sys.argv[1:4], is_cut=bool(sys.argv[4]))
    sys.stdout.buffer.write(converted.encode(errors="replace")[: int(sys.argv[5])])

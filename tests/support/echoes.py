"""The encodings in which a service may repeat a secret, and a search that reverses them."""

from __future__ import annotations

import base64
import html
import json
import re
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import quote, quote_plus, unquote


def _encode_base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


ENCODINGS: dict[str, Callable[[str], str]] = {
    "plain": str,
    "upper": str.upper,
    "json": json.dumps,
    "json_twice": lambda text: json.dumps(json.dumps(text)),
    "php": lambda text: json.dumps(text).replace("/", "\\/"),
    "dotnet": lambda text: re.sub(r"[^\w ]", lambda match: f"\\u{ord(match[0]):04X}", text),
    "repr": lambda text: repr(text.encode()),
    "url": lambda text: quote(text, safe=""),
    "url_twice": lambda text: quote(quote(text)),
    "form": quote_plus,
    "json_in_url": lambda text: quote(json.dumps(text)),
    "html": html.escape,
    "html_numbers": lambda text: re.sub(r"\W", lambda match: f"&#{ord(match[0])};", text),
    "html_in_json": lambda text: json.dumps(html.escape(text)).replace("&", "\\u0026"),
    "latin1": lambda text: text.encode().decode("latin-1"),
    "hex": lambda text: text.encode().hex().upper(),
    "base64": _encode_base64,
    "base64_shifted": lambda text: _encode_base64(f"a{text}"),
    "base64_shifted_twice": lambda text: _encode_base64(f"ab{text}"),
    "base64_twice": lambda text: _encode_base64(f"Basic {_encode_base64(f'kay:{text}')}"),
    "base64_in_url": lambda text: quote(_encode_base64(text), safe=""),
    "base64url": lambda text: base64.urlsafe_b64encode(text.encode()).decode(),
    "base64_lines": lambda text: base64.encodebytes(("x" * 40 + text).encode()).decode(),
}


def reveals(text: str, word: str, depth: int = 2) -> bool:
    """Return whether a word of letters and digits can be read from a text, even by decoding it."""
    if word.lower() in text.lower():
        return True
    decoded = []
    for run in re.findall(r"[\w+/-]{12,}", unquote(text).replace("\n", ""), re.ASCII)[
        : depth and None
    ]:
        for start in range(4):
            with suppress(ValueError):
                part = run[start:]
                decoded.append(base64.urlsafe_b64decode(part[: len(part) // 4 * 4]))
                decoded.append(bytes.fromhex(part[: len(part) // 2 * 2]))
    return bool(decoded) and reveals(b" ".join(decoded).decode("latin-1"), word, depth - 1)

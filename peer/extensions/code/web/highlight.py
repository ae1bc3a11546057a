"""Split untrusted source code into tokens for syntax highlighting.

Crafted input can keep a lexer's regular expressions busy for hours, and a thread cannot be stopped.
Pygments therefore runs in a child process with a time limit; without its answer, code stays plain.
Tokens are plain text, which the templates escape.
"""

from __future__ import annotations

import json
import subprocess
import sys
from functools import cache, lru_cache

from pygments.lexer import Lexer
from pygments.lexers import get_lexer_for_filename
from pygments.token import Comment, Keyword, Name, Number, String, is_token_subtype
from pygments.util import ClassNotFound

from peer.kernel.base.version import python_command

Token = tuple[str, str]  # (CSS class or "", text)
Snippet = tuple[str, tuple[str, ...]]  # (file name, lines)

TIMEOUT_S = 10
_CSS_CLASSES = (
    (Comment, "comment"),
    (Keyword, "keyword"),
    (String, "string"),
    (Number, "number"),
    (Name.Function, "symbol"),
    (Name.Class, "symbol"),
    (Name.Tag, "symbol"),
)


@lru_cache(maxsize=8)  # A live page is built again after every change in the home.
def highlight_snippets(snippets: tuple[Snippet, ...]) -> list[list[list[Token]]]:
    """Return the tokens of each line of each snippet. A line's tokens add up to that line."""
    if not snippets:
        return []
    try:
        process = subprocess.run(
            python_command(__name__),
            input=json.dumps(snippets).encode(),
            capture_output=True,
            check=True,
            timeout=TIMEOUT_S,
        )
    except (OSError, subprocess.SubprocessError):
        return [_leave_plain(lines) for _, lines in snippets]
    tokens: list[list[list[Token]]] = json.loads(process.stdout)
    return tokens


def _leave_plain(lines: tuple[str, ...]) -> list[list[Token]]:
    return [[("", line)] for line in lines]


@cache
def _find_lexer(name: str) -> Lexer | None:
    try:
        return get_lexer_for_filename(name, stripnl=False)
    except ClassNotFound:
        return None


def _tokenize_lines(name: str, lines: tuple[str, ...]) -> list[list[Token]]:
    lexer = _find_lexer(name)
    if lexer is None:
        return _leave_plain(lines)
    rows: list[list[Token]] = [[]]
    for kind, text in lexer.get_tokens("".join(f"{line}\n" for line in lines)):
        css_class = next(
            (css for parent, css in _CSS_CLASSES if is_token_subtype(kind, parent)), ""
        )
        first, *others = text.split("\n")
        rows[-1].append((css_class, first))
        rows += [[(css_class, part)] for part in others]
    del rows[len(lines) :]
    # The reviewer must see the real text, even if a lexer drops or rewrites some of it.
    is_faithful = ["".join(text for _, text in row) for row in rows] == list(lines)
    return rows if is_faithful else _leave_plain(lines)


if __name__ == "__main__":
    json.dump([_tokenize_lines(name, lines) for name, lines in json.load(sys.stdin)], sys.stdout)

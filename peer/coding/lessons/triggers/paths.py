"""Match globs against repository-relative paths, and find the paths that a text cites.

Globs come from other peers, so matching takes at most the product of the two lengths.
"""

from __future__ import annotations

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

MAX_ALTERNATIVES = 32  # Per glob.
MAX_CITED_PATHS = 32
MAX_PATH_CHARS = 300

_MAX_BRACE_GROUPS = 5  # Further ones stay literal.
_WORD_BREAKS = str.maketrans(dict.fromkeys('"|;=“”\u2018\u2019，。、：（）', " ") | {"\\": "/"})
_PLAIN_FILES = ("Makefile", "Dockerfile", "Justfile", "justfile", "Gemfile", "Jenkinsfile")


def expand_glob(glob: str) -> list[str]:
    """Return the patterns without alternatives that equal a glob."""
    globs = [glob.strip()[:MAX_PATH_CHARS]]
    for _ in range(min(glob.count("{"), _MAX_BRACE_GROUPS)):
        globs = [part for entry in globs for part in _expand_braces(entry)][:MAX_ALTERNATIVES]
    patterns = []
    for entry in [part for choice in globs for part in _expand_class(choice)][:MAX_ALTERNATIVES]:
        parts = [part for part in entry.split("/") if part not in ("", ".")]
        if parts:
            suffix = ["**"] if is_literal(parts[-1]) or entry.endswith("/") else []
            patterns.append("/".join([*parts, *suffix]))
    return patterns


def _expand_braces(glob: str) -> list[str]:
    head, closing, tail = glob.partition("}")
    head, opening, choices = head.rpartition("{")
    if not opening or not closing:
        return [glob]
    return [head + choice.strip() + tail for choice in choices.split(",")]


def _expand_class(glob: str) -> list[str]:
    """Expand the first character class. Brackets also stay literal, as in `pages/[id].tsx`."""
    head, _, rest = glob.partition("[")
    characters, closing, tail = rest.partition("]")
    if not closing or (head.endswith("/") and tail[:1] in "/."):
        return [glob]
    return [
        glob,
        *(head + character + tail for character in characters.replace("0-9", "0123456789")),
    ]


def is_literal(part: str) -> bool:
    """Return whether a part of a pattern has no wildcard."""
    return "*" not in part and "?" not in part


def matches_pattern(pattern: str, path: str) -> bool:
    """Return whether a path matches a pattern from `expand_glob`."""
    return _matches_sequence(pattern.split("/"), path.split("/"), "**", _matches_name)


def _matches_name(pattern: str, name: str) -> bool:
    if is_literal(pattern):
        return pattern == name
    return _matches_sequence(pattern, name, "*", lambda wanted, actual: wanted in ("?", actual))


def _matches_sequence(
    pattern: Sequence[str], values: Sequence[str], star: str, matches: Callable[[str, str], bool]
) -> bool:
    """Match with a wildcard for any number of values. Only the latest wildcard is ever retried."""
    position = index = retry_position = retry_index = 0
    while index < len(values):
        if position < len(pattern) and pattern[position] == star:
            position += 1
            retry_position, retry_index = position, index
        elif position < len(pattern) and matches(pattern[position], values[index]):
            position += 1
            index += 1
        elif retry_position:
            retry_index += 1
            position, index = retry_position, retry_index
        else:
            return False
    return all(part == star for part in pattern[position:])


def list_cited_paths(text: str) -> list[str]:
    """Return the words of a text that look like relative paths or globs, in their order.

    Words such as "and/or" are included, because they match no file.
    """
    words = text.replace("](", " ").translate(_WORD_BREAKS).replace("`", " ` ").split()
    # Most words have only letters, and inspecting them would take most of the time.
    words = [word for word in words if not word.isalpha() or word in _PLAIN_FILES]
    paths = dict.fromkeys(filter(_looks_like_path, map(_strip_punctuation, words)))
    return list(paths)[:MAX_CITED_PATHS]


def _strip_punctuation(word: str) -> str:
    if "://" in word:
        return ""
    word = word.lstrip("([<'@").rstrip(".,:!?)]>'").removesuffix("'s")
    if word.startswith("**") and word.endswith("**") and not word.startswith("**/"):
        word = word[2:-2]
    return word.partition("#")[0].partition(":")[0].removeprefix("./")


def _looks_like_path(word: str) -> bool:
    if len(word) > MAX_PATH_CHARS or word.startswith(("/", "~", "$", "-", "..")):
        return False
    if not word.isprintable() or not any(map(str.isalpha, word)) or word in ("e.g", "i.e"):
        return False
    _, dot, extension = word.rpartition(".")
    has_extension = dot and (extension.endswith("}") or extension.isidentifier())
    return bool("/" in word or has_extension or word in _PLAIN_FILES)

"""Compare the paths and the output of one tool call with indexed triggers.

Each trigger is indexed under one *key*: a word, a file name or an extension that every match must
have. A lookup therefore reads only the few triggers whose key occurs in the call.
"""

from __future__ import annotations

from peer.coding.lessons.triggers.errors import (
    list_distinctive_words,
    matches_error,
    shorten_output,
    split_error_words,
)
from peer.coding.lessons.triggers.paths import (
    MAX_PATH_CHARS,
    expand_glob,
    is_literal,
    matches_pattern,
)

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Sequence

MAX_PATHS = 50
MAX_CANDIDATES = 2_000  # The triggers that one lookup compares.
_MAX_STEPS = 1_000_000  # The characters and names that one owner's globs may have compared.
_ANY_PATH = "/"


class TriggerProbe:
    """The repository-relative paths and the error output for which triggers are looked up.

    Attributes:
        is_exhausted: Whether a glob was skipped because its owner had caused too much work.
    """

    def __init__(self, paths: Sequence[str], error: str) -> None:
        words = split_error_words(shorten_output(error))
        self._text = f" {' '.join(words)} "
        self._words = set(words)
        self.is_exhausted = False
        self._steps: dict[str, int] = {}
        self._results: dict[tuple[str, str], bool] = {}
        self._paths_by_key: dict[str, set[str]] = {}
        for path in paths[:MAX_PATHS]:
            for name in path.split("/") if len(path) <= MAX_PATH_CHARS else ():
                for key in (_ANY_PATH, f"/{name}", _build_extension_key(name)):
                    self._paths_by_key.setdefault(key, set()).add(path)

    def encode_keys(self) -> str:
        """Return the keys to look up, as a JSON array. Importing `json` would be slower."""
        keys = filter(str.isprintable, [*self._words, *self._paths_by_key])
        escaped = "\n".join(keys).replace("\\", "\\\\").replace('"', '\\"')
        return '["' + escaped.replace("\n", '","') + '"]'

    def matches(self, key: str, pattern: str, owner: str = "") -> bool:
        """Return whether the trigger with this key and pattern applies."""
        if key in self._words:
            return matches_error(pattern, self._text)
        if (key, pattern) not in self._results:
            names = pattern.split("/")
            width = sum(len(name) for name in names if name != "**" and not is_literal(name))
            is_match = False
            for path in self._paths_by_key.get(key, ()):
                steps = width * len(path) + len(names) * (path.count("/") + 1)
                self._steps[owner] = self._steps.get(owner, 0) + steps
                if self._steps[owner] > _MAX_STEPS:
                    self.is_exhausted = True
                    return False
                if is_match := matches_pattern(pattern, path):
                    break
            self._results[key, pattern] = is_match
        return self._results[key, pattern]

    def matches_globs(self, globs: Sequence[str], owner: str) -> bool:
        """Return whether any of an owner's globs matches any of the paths."""
        patterns = (pattern for glob in globs for pattern in expand_glob(glob))
        return any(
            self.matches(list_possible_keys("glob", pattern)[0], pattern, owner)
            for pattern in patterns
        )


def list_possible_keys(kind: str, pattern: str) -> list[str]:
    """Return the keys under which a trigger would be found, the most selective first."""
    if kind == "error":
        return list_distinctive_words(pattern)
    names = pattern.split("/")[::-1]
    keys = [f"/{name}" for name in names if is_literal(name)]
    if not keys and "." in names[0] and is_literal(names[0].rpartition(".")[2]):
        return [_build_extension_key(names[0])]
    return keys or [_ANY_PATH]


def _build_extension_key(name: str) -> str:
    return f"/*.{name.rpartition('.')[2]}"

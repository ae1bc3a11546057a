"""List the triggers of an insight: the declared ones, and those that its text implies."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from peer.coding.lessons.triggers.errors import build_error_pattern, has_error_sign
from peer.coding.lessons.triggers.paths import expand_glob, list_cited_paths

MAX_TRIGGERS = 128  # Per insight.
MAX_QUOTED_ERRORS = 16
MAX_TEXT_CHARS = 16_000

_CUE_CHARS = 40
_QUOTATION = (
    r"``(.{4,400}?)``|`([^`]{1,400})`|\"([^\"]{1,400})\"|“([^”]{4,400})”"
    r"|(?<!\w)'(.{4,400}?)'(?!\w)"
)
_CUE_BEFORE = (
    r"(?i)\b(?:(?:fail|crash|die|abort|exit|stop)\w* with|you (?:see|get|hit)|error|says|prints"
    r"|reports|complains(?: about| that)?)[\s:]*$"
)
_CUE_AFTER = r"\s(?:errors?|means)\b"
# Without quotation marks, a message ends with its clause.
_UNQUOTED_ERROR = (
    r"\b(?:(?:fail|crash|abort)(?:s|es|ed)? with:? |you (?:see|get|hit) "
    r"|(?=(?:\w{1,40}(?:Error|Exception)|ERROR"
    r"|[Ee]rror|fatal|FATAL|panic): ))([^`\"\n]{4,200}?)"
    r"(?=[.,;](?:\s|$)| (?:means|when|if|unless|because|then|happens|until|[-=]>|[-—→]) | \(|\n|$)"
)
# Unlike a command, a message in any language starts with a capital letter or a program's name.
_SENTENCE = r"(?:[^\Wa-z\d][\w.]*:?|[\w.-]+:) \S+ \w"
_ERROR_CODE = r"\b(?:ERR_[A-Z_]{4,60}|E(?:CONN|ADDR)[A-Z]{4,12}|TS\d{4,5})\b"


def derive_triggers(
    text: str, globs: Sequence[str], errors: Sequence[str]
) -> list[tuple[str, str]]:
    """Return the kind and the pattern of each trigger, without those that would match anything.

    Args:
        text: The insight's text.
        globs: The globs that its author declared.
        errors: The errors that its author declared.
    """
    text = text[:MAX_TEXT_CHARS]
    quoted = list(dict.fromkeys(_iterate_quoted_errors(text)))[:MAX_QUOTED_ERRORS]
    triggers = [("error", build_error_pattern(line)) for line in (*errors, *quoted)]
    triggers += [("glob", pattern) for glob in globs for pattern in expand_glob(glob)]
    for path in list_cited_paths(text):
        # A text often omits the leading directories, and writes `<name>` for any name.
        glob = "**/" + re.sub(r"<[^/>]*>?", "*", path)
        triggers += [("citation", pattern) for pattern in expand_glob(glob)]
    return [
        (kind, pattern)
        for kind, pattern in dict.fromkeys(triggers)
        if pattern.isprintable() and any(map(str.isalnum, pattern))
    ][:MAX_TRIGGERS]


def _iterate_quoted_errors(text: str) -> Iterator[str]:
    blocks = text.split("```")
    for index, block in enumerate(blocks):
        if index % 2 == 0:
            yield from _iterate_prose_errors(block)
            continue
        lines = block.splitlines()[1:] or [block]
        if re.search(_CUE_BEFORE, blocks[index - 1][-_CUE_CHARS:]):
            yield from lines[-1:]
        yield from filter(has_error_sign, lines)


def _iterate_prose_errors(text: str) -> Iterator[str]:
    for match in re.finditer(_QUOTATION, text):
        quotation = match[match.lastindex or 0]
        if (
            # A single word, such as the name of an exception, also occurs in rules about style.
            (" " in quotation and has_error_sign(quotation))
            or re.match(_SENTENCE, quotation)
            or re.fullmatch(_ERROR_CODE, quotation)
            or re.search(_CUE_BEFORE, text[max(match.start() - _CUE_CHARS, 0) : match.start()])
            or re.match(_CUE_AFTER, text[match.end() : match.end() + _CUE_CHARS])
        ):
            yield quotation
    prose = re.sub(r"`[^`]{1,400}`|\"[^\"]{1,400}\"", "`", text)
    yield from re.findall(_UNQUOTED_ERROR, prose)
    yield from re.findall(_ERROR_CODE, prose)
    for line in prose.splitlines():
        if line.startswith(("    ", "\t", "> ")) and has_error_sign(line):
            yield line

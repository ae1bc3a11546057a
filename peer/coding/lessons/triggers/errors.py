"""Recognise a known error in the output of a command.

Both sides are reduced to lower-case words without numbers, identifiers of a run and directories. A
pattern matches if its words are adjacent in the output. `GAP` stands for a part that varies.
"""

from __future__ import annotations

MAX_OUTPUT_CHARS = 32_000  # Of a longer output, both ends and the lines with errors are searched.
MAX_ERROR_CHARS = 200
MAX_GAP_CHARS = 120
MAX_GAPS = 4
GAP = " * "

_MAX_SCANNED_CHARS = 250_000
_MAX_ATTEMPTS = 20  # Occurrences of a pattern's first part.
_MIN_WORDS = 3
_MIN_NAME_CHARS = 10  # A word as long as EADDRINUSE can identify an error alone.
_MIN_HASH_CHARS = 7
_PUNCTUATION = str.maketrans(
    dict.fromkeys("!\"#$%&'()*+,-.:;<=>?@[]^`{|}~“”\u2018\u2019…，。：\0", " ")
)
_STATUS_WORDS = ("error", "status", "code", "http")
_STRONG_SIGNS = ("error", "exception", "fatal", "panic", "err!", "err_")
_SIGNS = (
    *_STRONG_SIGNS,
    *("fail", "cannot", "can't", "could not", "couldn't", "unable to", "not found", "no such"),
    *("denied", "refused", "invalid", "unexpected", "undefined", "unknown", "unrecognized"),
    *("timed out", "missing", "not exist", "not defined", "not set", "no module", "is locked"),
    *("already in use", "out of memory", "no space", "too many", "exceeded", "unsupported"),
    *("not permitted", "not allowed", "segmentation", "mismatch", "expired", "rejected", "no rule"),
    *("no required", "not supported", "not natively supported"),
)
# These lines surround an error, and are the same for many causes.
_FRAME_STARTS = ("make:", "make[", "failed ", "=", "hint:")
_FRAME_PHRASES = (
    *("exit code", "exit status", "complete log", "could not compile", "lifecycle script"),
    *("failed to push some refs", "could not read from remote repository"),
)
_NPM_MARGINS = ("npm error", "npm err!")
_NPM_FIELDS = ("code ", "syscall ", "path ", "errno ", "command ", "workspace ", "location ")
# An error that has only these words says nothing about its cause.
_GENERIC_TEXT = """
a all an and are as assert assertion assertionerror at attributeerror bash be build by call can
cannot check code command compilation could denied directory e elifecycle enoent err errno error
errors exception exceptions exit exited expected fail failed failing failure failures false fatal
file filenotfounderror find for found from got has importerror in indexerror info invalid is it
keyerror last line make module modulenotfounderror most name named nameerror no non none not npm
occurred of on open or oserror output passed permission process recent referenceerror returned run
runtimeerror s session sh short skipped something starts status stderr stdout such summary
syntaxerror t test tests the this to traceback true typeerror unable unexpected unknown valueerror
warning warnings was went with wrong zero
"""
_GENERIC_WORDS = frozenset(_GENERIC_TEXT.split())


def has_error_sign(text: str) -> bool:
    """Return whether a text has a word that is typical of error messages."""
    return any(map(text.lower().__contains__, _SIGNS))


def shorten_output(output: str) -> str:
    """Return the part of an output that is searched, without colour codes."""
    if len(output) > MAX_OUTPUT_CHARS:
        size = MAX_OUTPUT_CHARS // 3
        middle = output[size:-size][-_MAX_SCANNED_CHARS:].split("\n")
        # The lines keep their case, without which a secret in them would not be recognised.
        errors = "\n".join(
            line for line in middle if any(map(line.lower().__contains__, _STRONG_SIGNS))
        )
        output = "\n".join([output[:size], errors[: size - 2], output[-size:]])
    first, *coloured = output.split("\x1b[")
    return first + "".join(part.lstrip("0123456789;?")[1:] for part in coloured)


def split_error_words(text: str) -> list[str]:
    """Return the words of a text that are the same whenever and wherever an error occurs."""
    names = [word.rpartition("/")[2] for word in text.lower().replace("\\", "/").split()]
    words = " ".join(names).translate(_PUNCTUATION).split()
    return [
        word
        for previous, word in zip(["", *words], words, strict=False)
        if word.isalpha() or _is_stable(word, previous)
    ]


def _is_stable(word: str, previous: str) -> bool:
    """Return whether a word is a name such as TS2345 or an HTTP status, not a count or hash."""
    if word[0].isdigit():
        return previous in _STATUS_WORDS and len(word) == 3 and word[0] in "45"
    if len(word) >= _MIN_HASH_CHARS and not word.strip("0123456789abcdef"):
        return False
    return word.rstrip("0123456789").replace("_", "").isalpha()


def build_error_pattern(line: str) -> str:
    """Return the pattern for a quoted error, or "" if it would match unrelated errors."""
    words = line[: 2 * MAX_ERROR_CHARS].replace("…", "...").replace("...", " ... ").split()
    if words and _is_location(words[0]):
        del words[0]
    words = ["*" if _is_branch_name(words, index) else word for index, word in enumerate(words)]
    # The last name of an absolute path is kept only if the error is generic without it.
    for is_gap in (_is_placeholder_or_directory, _is_placeholder):
        parts = " ".join("\n" if is_gap(word) else word for word in words).split("\n")
        phrases = [" ".join(split_error_words(part)) for part in parts]
        pattern = GAP.join(list(filter(None, phrases))[: MAX_GAPS + 1])
        if _is_specific(pattern):
            return pattern
    return ""


def _is_location(word: str) -> bool:
    """Return whether a word is a position such as `cart.ts:3:1:`, or pytest's margin."""
    return word == "E" or ("." in word and word.endswith(":") and word.rstrip(":)")[-1:].isdigit())


def _is_branch_name(words: list[str], index: int) -> bool:
    """Return whether a word is the branch that git has refused to push."""
    before, after = words[:index], words[index + 1 : index + 2]
    if "->" in before[-1:] + after:
        return any(word.endswith("rejected]") for word in before)
    return before[-2:] == ["current", "branch"] and after == ["has"]


def _is_placeholder(word: str) -> bool:
    word = word.strip("'\"`:,()")
    is_uuid = word.count("-") == 4 and not word.strip("0123456789abcdef-.")
    return is_uuid or word in ("...", "*", "N", "X") or word[:1] + word[-1:] == "<>"


def _is_placeholder_or_directory(word: str) -> bool:
    path = word.strip("'\"`:,().").replace("\\", "/")
    is_absolute = path.startswith(("/", "~/")) or path[1:3] == ":/"
    return _is_placeholder(word) or (is_absolute and "." not in path.rpartition("/")[2])


def list_distinctive_words(pattern: str) -> list[str]:
    """Return the words of a pattern that few errors have, the longest first."""
    words = {word for word in pattern.split() if len(word) > 1} - _GENERIC_WORDS
    return sorted(words, key=lambda word: (-len(word), word))


def _is_specific(pattern: str) -> bool:
    words = list_distinctive_words(pattern)
    if not words:
        return False
    is_name = len(words[0]) >= _MIN_NAME_CHARS or words[0][-3:].isdigit()
    return is_name or len(words) > 1 or len(pattern.replace(GAP, " ").split()) >= _MIN_WORDS


def matches_error(pattern: str, words: str) -> bool:
    """Return whether a pattern occurs in words that are joined and surrounded by spaces."""
    first, *others = (f" {part} " for part in pattern.split(GAP))
    start = -1
    for _ in range(_MAX_ATTEMPTS):
        start = words.find(first, start + 1)
        if start < 0:
            break
        end = start + len(first) - 1
        for part in others:
            position = words.find(part, end, end + MAX_GAP_CHARS + len(part))
            if position < 0:
                break
            end = position + len(part) - 1
        else:
            return True
    return False


def find_error_pattern(output: str) -> str:
    """Return the pattern of the line that best identifies a failure, or ""."""
    return _select_error_line(output)[1]


def find_error_line(output: str) -> str:
    """Return the line that best identifies a failure, as it was printed, or ""."""
    return _select_error_line(output)[0]


def _select_error_line(output: str) -> tuple[str, str]:
    """Return the line that best identifies a failure, and its pattern."""
    lines = [line for line in shorten_output(output).splitlines() if not _names_test(line)]
    headline = next(filter(_is_npm_message, lines), None)
    lines.reverse()  # Of equal lines, the last one wins.
    lines.sort(key=lambda line: _rank_line(line, is_headline=line == headline))
    for line in lines[:_MAX_ATTEMPTS]:
        pattern = build_error_pattern(line)
        if len(pattern) > MAX_ERROR_CHARS:
            pattern = pattern[:MAX_ERROR_CHARS].rpartition(" ")[0]
        if build_error_pattern(pattern):  # Shortening may have made it generic.
            return line, pattern
    return "", ""


def _names_test(line: str) -> bool:
    """Return whether a line of pytest or Go says which test failed, whatever the cause."""
    text = line.strip()
    is_definition = text.startswith(("def test", "async def test"))
    is_result = text.startswith(("FAILED ", "ERROR ")) and ".py::" in text
    return is_definition or is_result or text.startswith(("___", "FAIL\t", "--- FAIL"))


def _strip_margin(line: str) -> str:
    """Return a line in lower case, without its indentation and npm's prefix for every line."""
    text = line.lower()
    for margin in _NPM_MARGINS:
        text = text.removeprefix(margin)
    return text.strip()


def _is_npm_message(line: str) -> bool:
    text = _strip_margin(line) if line.lower().startswith(_NPM_MARGINS) else ""
    return bool(text) and not text.startswith(_NPM_FIELDS)


def _rank_line(line: str, *, is_headline: bool) -> tuple[bool, bool, bool, bool]:
    """Sort messages before the summaries of tools and the source lines of a traceback.

    Args:
        line: A line of output.
        is_headline: Whether it is npm's first message, which advice and usage text follow.
    """
    text = _strip_margin(line)
    is_frame = line.lower().startswith(_FRAME_STARTS) or any(map(text.__contains__, _FRAME_PHRASES))
    has_label = any(map(text.rpartition(": ")[0].__contains__, _STRONG_SIGNS))
    return is_frame, not has_label, not is_headline, not has_error_sign(text)

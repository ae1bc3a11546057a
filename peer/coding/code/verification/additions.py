"""Estimate from their text whether added tests leave the existing ones in force.

A suspicion never flags a result. It only causes the base's tests to be run.
"""

from __future__ import annotations

import re

from peer.coding.code.verification.file_names import TEST_CASES, match_path

_DATA_FILES = "*.{txt,md,json,yaml,yml,csv,xml,html,png,snap,ambr,golden,expected,in,out}"
_DISABLES_TESTS = re.compile(
    r"\bonly\b['\"\]]* ?[(:.]|\bf(it|describe)\(|[eE]xit\b(?![ (]1)|\bkill\b|this\.skip|autouse"
    r"|\bpytest_|pytestmark|collect_ignore|__test__|load_tests|TestMain|\bfunc init\b"
)
_CHANGES_SHARED_STATE = re.compile(
    r"(?<!self)(?<!this)\.\w+ *=[^=>]|\] *=[^=]|\b(exec|eval|del|delete|global\w*|rm|mv|cp|sed)\b"
    r"|setattr|patch|[mM]ock|stub|spyOn|reload|__dict__|Object\.(assign|define)|Reflect\.|environ"
    r"|\b(sys|process|os|shutil|fs)\.|write|unlink|_pytest|\b(echo|printf|cat)\b.{0,200}>"
    r"|\.(clear|update|pop|splice)\("
    # A call outside any test runs while the other tests are still being collected.
    r"|(?m:^(?!(test|it|describe|suite|assert|expect)\b)[\w.]+\()"
)
_IMPORT = re.compile(
    r"(from|import) |(const|let|var) .{0,200}require\(|(module\.)?exports\b|\s+\w+,$"
)
_DEFINITION = re.compile(
    r"(?m)^[ \t]*(?:export )?(?:async )?(?:def|class|func|fn|function) (\w+)"
    r"|^(?:const |let |var )?(\w+) ?=|^([\w-]+):"
)
_TEST_CALL = re.compile(r"\s*(it|test|describe|suite)(\.each)?\(")
_TEST_START = re.compile(r"(?mi)^[ \t]*((async )?(def|func) test|(it|test)\(|@test|#\[test)")
_SKIP = re.compile(r"(?i)skip|xfail|expectedFailure|[@\[](ignore|disabled)|\btodo: *true")
_HOOK_NAME = re.compile(r"(?i)_*(set_?up|tear_?down|assert|fail|run$|call__|init__)")


def is_isolated_test(path: str, text: str) -> bool:
    """Return whether a new file among the tests shows no means of influencing the others."""
    if match_path(path, _DATA_FILES):
        return True
    has_effects = _DISABLES_TESTS.search(text) or _CHANGES_SHARED_STATE.search(text)
    return match_path(path, TEST_CASES) and not has_effects


def is_plain_insertion(patch: str) -> bool:
    """Return whether a patch only inserts lines, none of which appears to skip a test."""
    _, has_hunks, hunks = patch.partition("\n@@")
    lines = "\n".join(re.findall(r"(?m)^[-+].*", hunks))
    may_skip = re.search(r"(?m)^-|^.(true|:)$|\b(return|continue|def)\b|/\*|['\"]{3}", lines)
    return bool(has_hunks) and not (
        may_skip or _SKIP.search(lines) or _DISABLES_TESTS.search(lines)
    )


def count_active_tests(text: str) -> int:
    """Estimate the number of tests in a file, less the marks that skip one."""
    return (len(_TEST_START.findall(text)) or bool(text)) - len(_SKIP.findall(text))


def is_extension(old: str, patch: str) -> bool:
    """Return whether a change only adds whole definitions or tests, and imports for them.

    Args:
        old: The file's former text, or "" if it is new.
        patch: The change in unified format without context.
    """
    old_words = set(re.findall(r"\w+", old))
    for hunk in re.split(r"(?m)^@@.*\n", patch)[1:]:
        removed, added = (re.findall(rf"(?m)^[{sign}](.*\S)", hunk) for sign in "-+")
        text = "\n".join(added)
        lost_words = set(re.findall(r"\w+", " ".join(removed))) - set(re.findall(r"\w+", text))
        if lost_words or not all(map(_IMPORT.match, removed)) or _DISABLES_TESTS.search(text):
            return False
        lines = [
            line for line in added if not (_IMPORT.match(line) or re.match(r"\s*(# |//)", line))
        ]
        if old and lines and not _defines_new_names(lines, old_words):
            return False
    return True


def _defines_new_names(lines: list[str], old_words: set[str]) -> bool:
    """Return whether inserted lines are complete definitions that the old code cannot be using."""
    depth = min(len(line) - len(line.lstrip()) for line in lines)
    statements = [line for line in lines if not re.match(r"[\s)}\]]", line[depth])]
    if statements[:1] != lines[:1] or statements[-1][depth] in "@#":
        return False
    for line in statements:
        if definition := _DEFINITION.match(line):
            name = "".join(definition.groups(""))
            if name in old_words or _HOOK_NAME.match(name):
                return False
        elif line[depth] not in "@#" and not _TEST_CALL.match(line):
            return False
    return True

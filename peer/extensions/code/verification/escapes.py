"""Disable new statements with which product code could end, skip or detect a test run.

Such a statement never flags a result by itself. The base's tests only have to pass without it.
"""

from __future__ import annotations

import re

ESCAPE_WORDS = r"[eE]xit|[sS]kip|xfail|sys\.modules|PYTEST_|JEST_|VITEST|NODE_TEST"  # For git grep.
_REPLACEMENTS = (
    (r"\b(?:os\._exit|pytest\.(?:skip|xfail|exit)|raise (?:unittest\.)?SkipTest)\b", "str"),
    (r"\b(PYTEST_CURRENT_TEST|PYTEST_VERSION|JEST_WORKER_ID|VITEST|NODE_TEST_CONTEXT)\b", r"\1_"),
    (r"""\b(pytest|unittest)(?=['"] (not )?in sys\.modules)""", r"\1_"),
    (r"\bprocess\.(?:exit|reallyExit)(?=\(0?\))", "void String"),
    (r"(?m)^exit 0$", ":"),
)
_OWN_PROCESS = re.compile(r"\A#!.*node|process\.argv|require\.main|os\.fork|\bSIG[A-Z]{3}")


def disable_escapes(new: str, former_code: str) -> str:
    """Return a file's `new` text without the kinds of statement that the former code lacks."""
    for pattern, replacement in _REPLACEMENTS:
        is_program_exit = "exit" in pattern and _OWN_PROCESS.search(new)
        if not (is_program_exit or re.search(pattern, former_code)):
            new = re.sub(pattern, replacement, new)
    return new

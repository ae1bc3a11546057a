"""A deliberate break compiles with the real tools and fails when it runs; its control passes."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from peer.coding.code.verification.languages import SYNTAX_ERROR, find_language, insert_failures
from peer.coding.code.workspace.checks import count_passed_tests

PROGRAMS = {
    "a.py": (
        "python3 a.py",
        'def é(): return 1\ndef f():\n    "Text."\n    @staticmethod\n    def g(): ...\n'
        'f()\nassert f.__doc__ == "Text."',
    ),
    "a.js": ("node a.js", "#!/usr/bin/env node\nconst a = 1\nprocess.exit(0)"),
    "b.js": ("node b.js | grep 1", "console.log(1)"),
    "a.sh": ("sh a.sh", "#!/bin/sh\nexit 0"),
    "a.c": (
        "cc -Werror a.c && ./a.out",
        "int\nmain (void)\r\n{\r\n  switch (1) {\n  default: return 0;\n  }\n}\n",
    ),
    "b.c": (
        "cc -std=c89 -pedantic -Wall -Wextra -Werror b.c && ./a.out",
        "int main(void)\n{\n  int status = 0;\n  return status;\n}\n",
    ),
    "a.cpp": ("c++ -O2 -Wall -Wold-style-cast -Werror a.cpp && ./a.out", "int main() {\n}\n"),
    "a.pl": ("perl a.pl", "use warnings FATAL => 'all';\nsub f (;@) {\n  1\n}\nf();"),
    "a.rs": ("rustc -Dwarnings a.rs && ./a", "const fn f() {}\nfn main() {\n    f()\n}\n"),
    "a.go": ("go run a.go", "package main\n\nfunc main() {\n}\n"),
    "A.java": (
        "java A.java",
        "class A {\n  public A() {\n    super();\n  }\n"
        "  public static void main(String[] a) throws Exception {\n  }\n}\n",
    ),
    "a.rb": ("ruby a.rb", "a = 1"),
    "a.php": ("php a.php", "<?php\nfunction f(): int\n{\n  return 1;\n}\nf();"),
}


@pytest.mark.integration
@pytest.mark.posix
@pytest.mark.parametrize("name", PROGRAMS)
def test_break_fails_and_its_control_passes(tmp_path: Path, name: str) -> None:
    command, source = PROGRAMS[name]

    def passes(text: str) -> bool:
        (tmp_path / name).write_text(text)
        return subprocess.run(["sh", "-c", command], cwd=tmp_path).returncode == 0

    if not (shutil.which(command.split()[0]) and passes(source)):
        pytest.skip("needs the compiler")
    language = find_language(name)
    assert language is not None
    assert passes(insert_failures(language, {name: source}, is_enabled=False)[name])
    assert not passes(insert_failures(language, {name: source})[name])
    assert not passes(SYNTAX_ERROR)


@pytest.mark.parametrize(
    "output",
    [
        "\x1b[32m== 456 passed\x1b[0m, 2 skipped in 1.20s ==",
        "Test Suites: 3 passed, 3 total\nTests:       1 skipped, 456 passed, 457 total",
        " Test Files  3 passed (3)\n      Tests  456 passed (456)",
        "Ran 460 tests in 0.1s\nOK (skipped=4)",
        "# tests 400\n# pass 400\n  56 passing (9ms)",
        "Tests run: 9, Skipped: 0, Time elapsed: 1 s\nTests run: 457, Errors: 0, Skipped: 1",
    ],
)
def test_each_passed_test_is_counted_once(output: str) -> None:
    assert sum(map(count_passed_tests, output.splitlines())) == 456

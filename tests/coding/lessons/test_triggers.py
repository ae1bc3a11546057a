"""Deriving triggers from an insight, and matching them with paths and errors."""

from __future__ import annotations

from collections.abc import Sequence
from fnmatch import fnmatchcase

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.coding.lessons.triggers.derivation import MAX_TRIGGERS, derive_triggers
from peer.coding.lessons.triggers.errors import find_error_pattern
from peer.coding.lessons.triggers.paths import matches_pattern
from peer.coding.lessons.triggers.probe import TriggerProbe, list_possible_keys

LOCKED = "sqlite3.OperationalError: database is locked"


def is_triggered(
    probe: TriggerProbe, text: str = "", globs: Sequence[str] = (), errors: Sequence[str] = ()
) -> bool:
    """Return whether a trigger matches, whichever of its keys it is indexed under."""
    return any(
        all(probe.matches(key, pattern) for key in list_possible_keys(kind, pattern))
        for kind, pattern in derive_triggers(text, globs, errors)
    )


@pytest.mark.parametrize(
    ("note", "same", "similar"),
    [
        ("On `database is locked`, wait.", LOCKED, "database is malformed"),
        ("OperationalError: database is locked means two runs.", LOCKED, "OperationalError: gone"),
        ("If it fails with database is locked, wait.", LOCKED, "file is locked"),
        ("If you get database is locked, wait.", LOCKED, "file is locked"),
        (f"Wait after this:\n```text\n$ make\n{LOCKED}\n```", f"\x1b[31m{LOCKED}\x1b[0m", "make"),
        ("`No module named 'yaml'`: sync.", "No module named 'yaml'", "No module named 'toml'"),
        (
            "ImportError: No module named 'yaml'. Sync.",
            "ImportError: No module named 'yaml'",
            "ImportError: No module named 'toml'",
        ),
        ('If you see "port 3000 is taken", stop it.', "Port 81 is taken", "port 81 is free"),
        ("`fatal: dubious owner at '/home/kay/shop'`", "fatal: dubious owner at '/srv/x'", "fatal"),
        ("`cannot open /a/shop.db`", r"cannot open C:\b\shop.db", "cannot open /a/mail.db"),
        ("`src/a.ts(3,1): error TS2345`", "b.ts(9,9): error TS2345: x", "a.ts: error TS2304"),
        ("`URL returned error: 403`", "URL returned error: 403", "URL returned error: 502"),
        ("`role <name> does not exist`", 'role "kay" does not exist', "table x does not exist"),
        ("`bad object a1f9c03e` means a shallow clone.", "bad object 77e0b1d2", "bad revision"),
        ("ERR_OSSL_EVP needs an older Node.", "code: 'ERR_OSSL_EVP'", "code: 'ERR_REQUIRE_ESM'"),
        (
            "`pnpm: command not found`",
            "bash: line 1: pnpm: command not found",
            "uv: command not found",
        ),
        ("Bei `Datenbank ist gesperrt` warten.", "Fehler: Datenbank ist gesperrt", "ist leer"),
        ("For `Lockfile is outdated`, sync.", "Lockfile is outdated", "Lockfile is current"),
    ],
)
def test_quoted_error_matches_its_repetition_but_no_similar_error(
    note: str, same: str, similar: str
) -> None:
    """TRIGGER-1."""
    assert is_triggered(TriggerProbe([], f"Exit code 1\n{same}\n"), note)
    assert not is_triggered(TriggerProbe([], similar), note)


def test_error_is_found_in_the_middle_of_a_long_output() -> None:
    filler = "compiling a module\n" * 5_000
    assert is_triggered(TriggerProbe([], f"{filler}{LOCKED}\n{filler}"), errors=[LOCKED])


def test_quoted_command_is_no_error() -> None:
    assert not is_triggered(
        TriggerProbe([], "pnpm run lint"), "Use `pnpm run lint` before a commit."
    )


@pytest.mark.parametrize(
    "error",
    [
        "error",
        "Exit code 1",
        "Traceback (most recent call last):",
        "No such file or directory",
        "command not found",
        "ModuleNotFoundError",
        ".*",
        "e ... r ... o",
    ],
)
def test_generic_error_or_glob_is_no_trigger(error: str) -> None:
    """TRIGGER-1."""
    assert derive_triggers(f"If you see `{error}`, obey", ["**", "**/*", "*.*"], [error]) == []


@pytest.mark.parametrize(
    ("output", "cause", "other_cause"),
    [
        (
            "E       fixture 'db' not found\nERROR test_{name}.py::test_{name}\n1 error in 0.4s",
            "'db'",
            "'client'",
        ),
        (
            "___ test_invalid_{name} ___\nasync def functions are not natively supported.\n"
            "  - pytest-twisted\nFAILED test_a.py::test_invalid_{name}",
            "async def",
            "generator",
        ),
        (
            "{name}.go:2:8: no required module provides package a.org/bar; to add it:\n"
            "\tgo get a.org/bar\nFAIL\t{name} [setup failed]",
            "no required module provides",
            "missing go.sum entry for",
        ),
        (
            "npm error code EUSAGE\nnpm error\nnpm error `npm ci` needs an existing lock file\n"
            "npm error aliases: clean-install, ic",
            "an existing",
            "a synchronised",
        ),
        (
            "Error: port is taken\nnpm error Lifecycle script `{name}` failed with error:\n"
            "npm error code 1\nnpm error workspace {name}@1.0.0\nnpm error command sh -c {name}",
            "taken",
            "reserved",
        ),
        (
            " ! [rejected]  {name} -> {name} (non-fast-forward)\n"
            "error: failed to push some refs to '../{name}.git'\nhint: Updates were rejected",
            "non-fast-forward",
            "stale info",
        ),
        (
            "Host key verification failed.\nfatal: Could not read from remote repository.",
            "Host key verification failed",
            "Permission denied (publickey)",
        ),
        ("fatal: The current branch {name} has no upstream branch.", "no", "multiple"),
    ],
)
def test_error_line_names_the_cause_and_not_the_occasion(
    output: str, cause: str, other_cause: str
) -> None:
    first = output.format(name="cart")
    errors = [find_error_pattern(first)]
    assert is_triggered(TriggerProbe([], output.format(name="mail")), errors=errors)
    assert not is_triggered(TriggerProbe([], first.replace(cause, other_cause)), errors=errors)


def test_plain_assertion_has_no_error_line() -> None:
    output = "  def test_invalid_cart():\nE  assert 1 == 2\nFAILED a.py::test_invalid_cart"
    assert not find_error_pattern(output)


def test_error_line_of_an_output_matches_it_and_names_no_directory() -> None:
    output = "Exit code 2\n  raise LockError(path)\n"
    output += "LockError: /home/kay/shop is held by 41\nmake: *** [lint] Error 1"
    line = find_error_pattern(output)
    assert "kay" not in line
    assert is_triggered(TriggerProbe([], "LockError: /srv/copy is held by 7"), errors=[line])


@pytest.mark.parametrize(
    ("note", "path", "other"),
    [
        ("billing/ledger.py is generated.", "src/billing/ledger.py", "tax/ledger.py"),
        ("Never edit **schema.sql**.", "db/schema.sql", "db/old_schema.sql"),
        ("See [the rates](./tax/rates.py#L3).", "tax/rates.py", "rates.py"),
        ("Files in `migrations/` are final.", "db/migrations/1.sql", "migrations.py"),
        ("Keep `*.{ts,tsx}` small.", "web/a.tsx", "web/a.js"),
        ("The Makefile needs tabs.", "Makefile", "Dockerfile"),
        ("`app/[id]/page.tsx:12` is cached.", "app/[id]/page.tsx", "app/i/page.tsx"),
        ("Update `apps/<name>/urls.py`.", "apps/shop/urls.py", "urls.py"),
    ],
)
def test_cited_path_matches_only_its_files(note: str, path: str, other: str) -> None:
    """TRIGGER-1."""
    assert is_triggered(TriggerProbe([path], ""), note)
    assert not is_triggered(TriggerProbe([other], ""), note)


@pytest.mark.parametrize(
    ("glob", "path", "other"),
    [
        ("web/**", "web/a/b.ts", "old/web/b.ts"),
        ("src/**/*.py", "src/a.py", "src/a.pyc"),
        ("src/*.[ch]", "src/a.h", "src/lib/a.h"),
        ("**/test_*", "a/test_b.py", "a/b.py"),
    ],
)
def test_declared_glob_starts_at_the_root(glob: str, path: str, other: str) -> None:
    assert is_triggered(TriggerProbe([path], ""), globs=[glob])
    assert not is_triggered(TriggerProbe([other], ""), globs=[glob])


@given(st.text("ab*?", max_size=8), st.text("ab", min_size=1, max_size=8))
def test_name_matches_as_in_fnmatch(pattern: str, name: str) -> None:
    assert matches_pattern(pattern, name) == fnmatchcase(name, pattern)


def test_hostile_globs_cause_bounded_work() -> None:
    """TRIGGER-1: neither would finish with backtracking or a full expansion."""
    assert not matches_pattern("*a" * 90 + "b", "a" * 200)
    assert len(derive_triggers("", ["{a,b}" * 50], [])) <= MAX_TRIGGERS

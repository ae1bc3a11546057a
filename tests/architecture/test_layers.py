"""Who may import and call what. The contracts stand in pyproject.toml; here they are proved alive.

A contract that nothing can break proves nothing, so each kind is also run on a copy of the code
with a violation planted in it. Rules that no import contract can say are checked on syntax trees.
"""

from __future__ import annotations

import ast
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from tests.conftest import Source

BROAD_EXCEPTS_MAX = 3
SLOW_LIBRARIES = ("croniter", "matplotlib", "mcp", "nats", "numpy", "pydantic")


def lint_imports(checkout: Path) -> subprocess.CompletedProcess[str]:
    """import-linter over a checkout, whatever else is installed."""
    program = (
        "import sys; sys.path.insert(0, '.')\n"
        "from importlinter.cli import lint_imports\n"
        "sys.exit(lint_imports(no_cache=True, no_logo=True))\n"
    )
    return subprocess.run(
        [sys.executable, "-c", program], cwd=checkout, capture_output=True, text=True, check=False
    )


def test_no_contract_has_exceptions(root: Path) -> None:
    contracts = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["importlinter"]
    assert not [c["name"] for c in contracts["contracts"] if "ignore_imports" in c]
    assert [c["containers"] for c in contracts["contracts"] if c.get("exhaustive")] == [["peer"]]


PLANTED = [
    ("protocol/soma_protocol/errors.py", "soma_registry.interface", "peer → registry → protocol"),
    ("registry/soma_registry/interface.py", "peer.core.clock", "peer → registry → protocol"),
    ("peer/core/clock.py", "peer.tick.phases", "Inside peer"),
    ("peer/delivery/remote_epochs.py", "peer.mail.send", "Inside peer"),
    (
        "peer/storage/key_value.py",
        "peer.governance.policy",
        "Rooms never import each other in a circle",
    ),
    (
        "protocol/soma_protocol/limits.py",
        "soma_protocol.page",
        "Rooms never import each other in a circle",
    ),
    ("registry/soma_registry/folder.py", "soma_registry.layout", "Adapters move bytes"),
    ("registry/soma_registry/memory.py", "soma_protocol.page", "Adapters move bytes"),
    ("peer/tick/process.py", "soma_registry.folder", "Adapters are chosen"),
    ("protocol/soma_protocol/peer_documents.py", "os", "protocol is pure"),
    ("peer/health/handlers.py", "peer.core.clock", "Handlers"),
    ("peer/knowledge/handlers.py", "sqlite3", "Handlers"),
    ("registry/soma_registry/interface.py", "sqlite3", "SQLite is the home's business"),
]


def test_planted_violations_are_found_and_nothing_else(root: Path, tmp_path: Path) -> None:
    for package in ("peer", "soma_protocol", "soma_registry"):
        shutil.copytree(root / package, tmp_path / package, ignore=shutil.ignore_patterns(".*"))
    shutil.copy(root / "pyproject.toml", tmp_path)
    for module, imported, _ in PLANTED:
        with (tmp_path / module).open("a", encoding="utf-8") as file:
            file.write(f"\nimport {imported}\n")
    result = lint_imports(tmp_path)
    assert result.returncode == 1, result.stdout + result.stderr
    broken = [line for line in result.stdout.splitlines() if line.endswith(" BROKEN")]
    told = result.stdout.split("Broken contracts")[1]
    for module, imported, contract in PLANTED:
        assert any(line.startswith(contract) for line in broken), contract
        planted = f"{module.removesuffix('.py').replace('/', '.')} -> {imported} "
        assert planted in told or "circle" in contract, planted


def ruff(root: Path, name: str, text: str) -> str:
    """What the linter says about `text` if it stood at `name`."""
    command = [sys.executable, "-m", "ruff", "check", "--no-cache", "--select", "TID251"]
    result = subprocess.run(
        [*command, "--output-format=concise", "--stdin-filename", name, "-"],
        input=text,
        cwd=root,
        capture_output=True,
        text=True,
        check=False,
    )
    return result.stdout


@pytest.mark.parametrize(
    "line",
    [
        "import datetime; datetime.datetime.now()",
        "from datetime import datetime as d; d.utcnow()",
        "import time; time.time()",
        "from time import monotonic; monotonic()",
        "import os; os.urandom(8)",
        "import random",
        "from secrets import token_bytes",
        "import uuid; uuid.uuid4()",
    ],
)
def test_only_the_clock_module_reads_clock_and_randomness(root: Path, line: str) -> None:
    for module in (
        "peer/tick/phases.py",
        "protocol/soma_protocol/page.py",
        "registry/soma_registry/folder.py",
    ):
        assert "TID251" in ruff(root, module, line + "\n")
    assert "TID251" not in ruff(root, "peer/core/clock.py", line + "\n")


def test_nobody_excuses_himself_from_the_clock_rule(sources: list[Source]) -> None:
    excused = [s.path for s in sources if "noqa: TID251" in s.text or "ruff: noqa" in s.text]
    assert not excused


def test_protocol_calls_nothing_that_touches_the_world(sources: list[Source]) -> None:
    worldly = {"open", "print", "input", "exec", "eval", "breakpoint", "__import__"}
    calls = [
        f"{source.path}:{node.lineno} {node.func.id}"
        for source in sources
        if source.path.startswith("protocol/")
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id in worldly
    ]
    assert not calls


def broad_handlers(tree: ast.Module) -> Iterator[int]:
    """Lines that catch everything and keep it; cleaning up and raising again is no broad except."""
    for node in ast.walk(tree):
        if not isinstance(node, ast.ExceptHandler):
            continue
        caught = node.type.elts if isinstance(node.type, ast.Tuple) else [node.type]
        broad = {None, "Exception", "BaseException"}.intersection(
            getattr(one, "id", "named") if one else None for one in caught
        )
        last = node.body[-1]
        if broad and not (isinstance(last, ast.Raise) and last.exc is None):
            yield node.lineno


def test_errors_are_caught_by_name(sources: list[Source]) -> None:
    broad = [f"{s.path}:{line}" for s in sources for line in broad_handlers(s.tree)]
    assert len(broad) <= BROAD_EXCEPTS_MAX, f"name what you expect: {broad}"


# Each follows from what it is asked alone, so that nobody can tell whether it was remembered; but
# for the processes that were started, and who leaves one behind has a process alone.
REMEMBERED = {
    "peer/knowledge/embedding/__init__.py": {"embedder"},
    "peer/knowledge/embedding/model.py": {"_table"},
    "peer/storage/database.py": {"_blank", "_tables"},
    "peer/tasks/git.py": {"_read_version"},
    "peer/tasks/launcher.py": {"_started"},
    "peer/web/pages.py": {"_templates"},
    "protocol/soma_protocol/cache.py": {"_memories"},
    "protocol/soma_protocol/signing.py": {"_sound_key"},
    "protocol/soma_protocol/wire.py": {
        "_adapters",
        "_builders",
        "_taken",
        "_takers",
        "_validators",
    },
    "registry/soma_registry/nats_connection.py": {
        "_loop",
        "connection",
    },  # sockets, which the next call can use
    "registry/soma_registry/interface.py": {"_blake2b", "path_names"},
}


def _kept(tree: ast.Module) -> Iterator[str]:
    """What a module fills while a program runs: empty containers, cached functions, globals."""
    for node in tree.body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            name = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
            if ast.unparse(node.value) in ("{}", "[]", "set()", "dict()") and not name.isupper():
                yield name
    for inner in ast.walk(tree):
        if isinstance(inner, ast.Global):
            yield from inner.names
        if isinstance(inner, ast.FunctionDef):
            marks = {ast.unparse(mark).partition("(")[0] for mark in inner.decorator_list}
            if marks & {"cache", "lru_cache"}:
                yield inner.name


def test_a_command_leaves_nothing_in_memory_that_the_next_one_could_notice(
    sources: list[Source],
) -> None:
    """All that a peer knows is in its home; tests may type many commands in one process."""
    found = {
        source.path: names
        for source in sources
        if not source.path.startswith("peer/simulation/") and (names := set(_kept(source.tree)))
    }
    assert found == REMEMBERED


def test_importing_the_code_loads_no_slow_library() -> None:
    """pydantic alone costs six bare interpreters; who needs it imports it where it is needed."""
    program = (
        "import importlib, pkgutil, sys, peer, protocol, registry\n"
        "for package in (protocol, registry, peer):\n"
        "    for m in pkgutil.walk_packages(package.__path__, package.__name__ + '.'):\n"
        "        if not m.name.endswith('__main__'): importlib.import_module(m.name)\n"
        f"print(*sorted(set({SLOW_LIBRARIES!r}) & set(sys.modules)))\n"
    )
    command = [sys.executable, "-c", program]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout.strip()) == (0, ""), result.stderr

"""Checks which modules may import and call what.

The import contracts are in pyproject.toml. To show that they are effective, they are run on a copy
of the code with planted violations. Rules that a contract cannot express are checked on the source.
"""

from __future__ import annotations

import ast
import re
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from graphlib import TopologicalSorter
from pathlib import Path
from typing import TYPE_CHECKING

import grimp
import pytest

from peer.engines.providers import SDK_MODULES

if TYPE_CHECKING:
    from tests.conftest import Source

MAX_BROAD_EXCEPTS = 3
MAX_DIRECTORY_MODULES = 32
LAUNCHER = "peer/kernel/base/launcher.py"  # A script whose path installed jobs and hooks name.
PACKAGE_DIRECTORIES = ("peer", "protocol/soma_protocol", "registry/soma_registry")
IMPORT_STATEMENT = re.compile(r"(?:from \S+ )?import (?:\([^)]*|.*)")
SLOW_LIBRARIES = {"croniter", "mcp", "nats", "numpy", "pydantic", "pydantic_core"}
SLOW_LIBRARIES |= {"anthropic", "openai"}
CORE_EXCLUDED_LIBRARIES = {"jinja2", "mcp", "psutil", "pydantic", "starlette", "uvicorn"}


def lint_imports(checkout: Path) -> subprocess.CompletedProcess[str]:
    """Run import-linter on the packages in `checkout` instead of the installed ones."""
    program = (
        "import sys; sys.path.insert(0, '.')\n"
        "from importlinter.cli import lint_imports\n"
        "sys.exit(lint_imports(no_cache=True, no_logo=True))\n"
    )
    return subprocess.run(
        [sys.executable, "-c", program], cwd=checkout, capture_output=True, text=True, check=False
    )


def lint_with_planted_imports(
    root: Path, copy: Path, imports: list[tuple[str, str]]
) -> subprocess.CompletedProcess[str]:
    """Copy the packages, add each (importer, imported) pair to the copy and run import-linter."""
    ignore = shutil.ignore_patterns(".*", "__pycache__")
    for directory in PACKAGE_DIRECTORIES:
        shutil.copytree(root / directory, copy / Path(directory).name, ignore=ignore)
    shutil.copy(root / "pyproject.toml", copy)
    for importer, imported in imports:
        with (copy / f"{importer.replace('.', '/')}.py").open("a", encoding="utf-8") as file:
            file.write(f"\nimport {imported}\n")
    return lint_imports(copy)


def test_import_contracts_exempt_no_import(root: Path) -> None:
    config = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))
    linter = config["tool"]["importlinter"]
    contracts = linter["contracts"]
    assert "exclude_type_checking_imports" not in linter
    assert not [each["id"] for each in contracts if "ignore_imports" in each]


def load_layers(root: Path) -> list[str]:
    """Return the layers of the contract, the highest first."""
    config = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))
    contracts = config["tool"]["importlinter"]["contracts"]
    layers = next(each["layers"] for each in contracts if each["id"] == "layers")
    return [name for layer in layers for name in layer.split(" | ")]


def test_contract_of_the_core_lists_exactly_the_directories(
    root: Path, sources: list[Source]
) -> None:
    layers = load_layers(root)
    paths = {source.path for source in sources if source.path.startswith("peer/")}
    paths -= {"peer/__init__.py", LAUNCHER}
    assert {path.split("/")[1].removesuffix(".py") for path in paths} == set(layers)
    assert not [path for path in paths if "/base/" in path]
    table = re.findall(r"(?m)^\| `peer/(\w+)/` \|", (root / "ARCHITECTURE.md").read_text("utf-8"))
    assert table == layers[:0:-1]
    [launcher] = [source for source in sources if source.path == LAUNCHER]
    assert set(find_imported_names(launcher.tree)) <= sys.stdlib_module_names


def test_only_the_documented_strings_name_a_module_of_a_higher_layer(
    root: Path, sources: list[Source]
) -> None:
    """Such a string is an import that the contract cannot see."""
    layers = load_layers(root)
    references = {
        (source.path, node.value)
        for source in sources
        if source.path.startswith(tuple(f"peer/{layer}/" for layer in layers))
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
        if (match := re.fullmatch(r"peer\.(\w+)\.[\w.:]+", node.value))
        and match[1] in layers[: layers.index(source.path.split("/")[1])]
    }
    assert {path for path, _ in references} == {
        "peer/agents/runner/engine/turn_run.py",  # The server of a turn's tools.
        "peer/home/config/settings.py",  # Sections.
        "peer/service/daemon/warm_start.py",  # The entry point of the prepared process.
        "peer/service/tick/channels.py",  # The entry point of the chat's process.
        "peer/trust/approvals/kinds.py",
    }, references


def test_no_import_cycle_passes_through_the_init_module_of_a_package() -> None:
    """The contract against cycles compares only the children of each package."""
    graph = grimp.build_graph("peer", "soma_protocol", "soma_registry", cache_dir=None)
    imports = {module: graph.find_modules_directly_imported_by(module) for module in graph.modules}
    TopologicalSorter(imports).prepare()  # This raises an error that lists the cycle.


def test_no_directory_has_too_many_modules(root: Path) -> None:
    counts = Counter(
        file.parent.relative_to(root).as_posix()
        for directory in PACKAGE_DIRECTORIES
        for file in (root / directory).rglob("*.py")
        if file.name != "__init__.py"
    )
    assert not {name: count for name, count in counts.items() if count > MAX_DIRECTORY_MODULES}


# The importing module, the import to add to it, and the start of the broken contract's name.
PLANTED = [
    ("peer.interfaces.cli.errors", "peer.coding.tasks.settings", "Layers of the core"),
    ("peer.coding.tasks.settings", "peer.extensions.search.state_keys", "Layers of the core"),
    ("peer.engines.state_keys", "peer.agents.definition.config", "Layers of the core"),
    ("peer.extensions.a2a.tokens", "peer.extensions.search.state_keys", "Extensions do not"),
    ("soma_protocol.errors", "soma_registry.interface", "Top-level packages"),
    ("soma_registry.interface", "peer.home.clock", "Top-level packages"),
    ("peer.home.clock", "peer.service.tick.phases", "Layers of the core"),
    ("peer.bus.delivery.remote_epochs", "peer.knowledge.globs", "Layers of the core"),
    ("peer.agents.turns.limits", "peer.service.hooks", "Layers of the core"),
    ("peer.home.storage.key_value", "peer.trust.governance.charter_rules", "Layers of the core"),
    (
        "peer.coding.tasks.budgets.limits",
        "peer.coding.tasks.dispatch.assign",
        "Layers of tasks",
    ),
    (
        "peer.engines.interface.engine",
        "peer.engines.acp.job",
        "Layers of engines",
    ),
    (
        "peer.engines.programs.codex.rollout",
        "peer.engines.selection.ranking",
        "Agent programs",
    ),
    ("soma_registry.folder", "soma_registry.layout", "Storage backends"),
    ("soma_registry.memory", "soma_protocol.page", "Storage backends"),
    ("peer.service.tick.process", "soma_registry.folder", "Only peer.home"),
    ("soma_protocol.peer_documents", "os", "soma_protocol performs no I/O"),
    ("peer.bus.health.handlers", "peer.home.clock", "Handlers"),
    ("peer.knowledge.handlers", "sqlite3", "Handlers"),
    ("soma_registry.interface", "sqlite3", "SQLite"),
]


@pytest.mark.integration
def test_import_linter_reports_deliberately_added_cycles_and_layering_violations(
    root: Path, tmp_path: Path
) -> None:
    cycle = ("peer.knowledge.questions.lookup", "peer.knowledge.questions.history")
    imports = [cycle, cycle[::-1], *(entry[:2] for entry in PLANTED)]
    result = lint_with_planted_imports(root, tmp_path, imports)
    assert result.returncode == 1, result.stdout + result.stderr
    assert "No cycles are allowed in peer.knowledge.questions." in result.stdout
    broken = [line for line in result.stdout.splitlines() if " BROKEN" in line]
    details = result.stdout.split("Broken contracts")[1]
    for module, imported, contract in PLANTED:
        assert any(line.startswith(contract) for line in broken), contract
        assert f"{module} -> {imported} " in details


def check_banned_apis(root: Path, path: str, text: str) -> str:
    """Return ruff's banned-API findings for `text` as if it were the file at `path`."""
    command = [sys.executable, "-m", "ruff", "check", "--no-cache", "--select", "TID251"]
    result = subprocess.run(
        [*command, "--output-format=concise", "--stdin-filename", path, "-"],
        input=text,
        cwd=root,
        capture_output=True,
        text=True,
        check=False,
    )
    return result.stdout


@pytest.mark.integration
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
def test_clock_and_randomness_are_banned_outside_the_clock_module(root: Path, line: str) -> None:
    for module in (
        "peer/service/tick/phases.py",
        "protocol/soma_protocol/page.py",
        "registry/soma_registry/folder.py",
    ):
        assert "TID251" in check_banned_apis(root, module, line + "\n")
    assert "TID251" not in check_banned_apis(root, "peer/home/clock.py", line + "\n")


def test_no_module_suppresses_the_lint_rule_against_banned_apis(sources: list[Source]) -> None:
    offenders = [
        source.path
        for source in sources
        if "noqa: TID251" in source.text or "ruff: noqa" in source.text
    ]
    assert not offenders


def test_no_file_disables_the_formatter(root: Path) -> None:
    marker = re.compile(r"#\s*fmt:\s*(skip|off)")
    offenders = [
        file.relative_to(root).as_posix()
        for directory in (*PACKAGE_DIRECTORIES, "tests", "benchmarks")
        for file in (root / directory).rglob("*.py")
        if marker.search(file.read_text(encoding="utf-8"))
    ]
    assert not offenders


@pytest.mark.parametrize("fragment", [".isatty(", "start_new_session"])
def test_platform_specific_call_occurs_only_in_peer_platform(
    sources: list[Source], fragment: str
) -> None:
    """A stream wrapper may still define `isatty` and delegate it to the wrapped stream."""
    delegation = re.compile(r"def isatty\(self\).*:\n(?:\s+\"\"\".*\n)?\s+return .*")
    paths = [source.path for source in sources if fragment in delegation.sub("", source.text)]
    assert paths
    assert not [path for path in paths if not path.startswith("peer/platform/")]


def find_imported_names(tree: ast.Module) -> Iterator[str]:
    """Yield the dotted name of every module or object that a module imports."""
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)


@pytest.mark.integration
def test_no_file_imports_a_test_module(root: Path) -> None:
    """Shared helpers belong in `tests/support`."""
    offenders = [
        f"{file.relative_to(root).as_posix()}: {name}"
        for directory in ("tests", "benchmarks")
        for file in (root / directory).rglob("*.py")
        if "test_" in "".join(IMPORT_STATEMENT.findall(text := file.read_text(encoding="utf-8")))
        for name in find_imported_names(ast.parse(text))
        if name.startswith("tests.") and ".test_" in name
    ]
    assert not offenders


def test_protocol_package_calls_no_builtin_with_side_effects(sources: list[Source]) -> None:
    forbidden = {"open", "print", "input", "exec", "eval", "breakpoint", "__import__"}
    calls = [
        f"{source.path}:{node.lineno} {node.func.id}"
        for source in sources
        if source.path.startswith("protocol/")
        for node in ast.walk(source.tree)
        if isinstance(node, ast.Call)
        and isinstance(node.func, ast.Name)
        and node.func.id in forbidden
    ]
    assert not calls


def find_broad_handlers(tree: ast.Module) -> Iterator[int]:
    """Yield the line of each `except` clause that catches everything and does not re-raise."""
    for node in ast.walk(tree):
        if not isinstance(node, ast.ExceptHandler):
            continue
        caught = node.type.elts if isinstance(node.type, ast.Tuple) else [node.type]
        broad = {None, "Exception", "BaseException"}.intersection(
            getattr(exception, "id", "named") if exception else None for exception in caught
        )
        last = node.body[-1]
        if broad and not (isinstance(last, ast.Raise) and last.exc is None):
            yield node.lineno


@pytest.mark.integration
def test_number_of_catch_all_except_clauses_does_not_exceed_the_allowed_maximum(
    sources: list[Source],
) -> None:
    broad = [
        f"{source.path}:{line}" for source in sources for line in find_broad_handlers(source.tree)
    ]
    assert len(broad) <= MAX_BROAD_EXCEPTS, f"catch specific exceptions instead: {broad}"


# All module-level mutable state. The caches hold results of pure functions, so they cannot change
# behaviour. The exceptions are the started subprocesses and the reusable NATS and git connections.
ALLOWED_GLOBAL_STATE = {
    # The limit on operations in flight holds for the whole process.
    "registry/soma_registry/drive/workers.py": {"get_pool"},
    "peer/home/caller.py": {"_turn_paths"},  # Each thread has its own entry, while it runs a tool.
    "peer/engines/api/__main__.py": {"open_tool_process"},  # It is local to one job.
    "peer/interfaces/operation.py": {"_has_literal", "_operations"},
    "peer/coding/tasks/lifecycle/leases.py": {"_decode_capacity"},
    "peer/extensions/search/embedding/__init__.py": {"load_embedder", "load_model"},
    "peer/extensions/search/embedding/model.py": {"_build_gelu_table"},
    "peer/home/storage/database.py": {
        "_extract_tables",
        "_get_empty_template",
        "_read_extension_scripts",
    },
    "peer/coding/tasks/storage/rows.py": {"_decode_column"},
    "peer/coding/code/verification/file_names.py": {"_compile_patterns"},
    "peer/coding/tasks/git/facts.py": {"_create_facts"},  # Keyed by object hashes.
    "peer/coding/tasks/repository/detection.py": {"_detections"},  # By tree and installed programs.
    "peer/bus/delivery/heartbeat_sections.py": {"load_sections"},
    "peer/home/text.py": {"_get_row_types"},
    "peer/home/item_kinds.py": {"_load_extension_type"},
    "peer/home/extension_points.py": {"_hooks", "_manifests"},
    "peer/home/config/settings.py": {"_build_section"},
    "peer/knowledge/storage/tokenizer.py": {"_compute_stems"},
    "peer/home/git_remote/mirror.py": {"open_mirror"},
    "peer/coding/tasks/git/command.py": {"_read_version"},
    "peer/coding/tasks/dispatch/launcher.py": {"_started_workers", "_workers_by_slot"},
    "peer/channels/stoppage.py": {"_alarms"},
    "peer/service/tick/channels.py": {"_pings", "_started"},
    "peer/interfaces/web/agent.py": {"_read_copied_notes"},  # Keyed by a commit.
    "peer/channels/notifier_exchange.py": {"identify_target"},  # A slow, pure hash.
    "peer/agents/processes.py": {"_started"},
    "peer/agents/definition/config.py": {"decode_agent_config"},  # Keyed by its bytes.
    "peer/platform/process_trees.py": {"_spares"},  # A child of this process.
    "peer/agents/connections/kept_servers.py": {"keeper_threads"},  # Joined before the exit.
    "peer/interfaces/web/pages.py": {"_load_templates"},
    "protocol/soma_protocol/cache.py": {"_active_caches"},
    "protocol/soma_protocol/signing.py": {"_load_public_key"},
    "protocol/soma_protocol/wire.py": {"_converters", "_validators"},
    "protocol/soma_protocol/words.py": {"_compile_cjk_run"},
    "registry/soma_registry/interface.py": {"_import_blake2b", "split_path"},
    "registry/soma_registry/nats_connection.py": {"_get_event_loop", "get_connection"},
}


def find_global_state(tree: ast.Module) -> Iterator[str]:
    """Yield the names of a module's mutable state: empty containers, cached functions, globals."""
    for node in tree.body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
            name = ast.unparse(node.targets[0] if isinstance(node, ast.Assign) else node.target)
            if ast.unparse(node.value) in ("{}", "[]", "set()", "dict()") and not name.isupper():
                yield name
    for inner in ast.walk(tree):
        if isinstance(inner, ast.Global):
            yield from inner.names
        if isinstance(inner, ast.FunctionDef):
            decorators = {
                ast.unparse(decorator).partition("(")[0] for decorator in inner.decorator_list
            }
            if decorators & {"cache", "lru_cache"}:
                yield inner.name


@pytest.mark.integration
def test_modules_have_no_global_state_beyond_an_explicit_allowlist(
    sources: list[Source],
) -> None:
    """All state belongs in the home, because tests run many commands in one process."""
    global_state = {
        source.path: names for source in sources if (names := set(find_global_state(source.tree)))
    }
    assert global_state == ALLOWED_GLOBAL_STATE


def list_loaded_modules(sources: list[Source]) -> set[str]:
    """Import the given modules in a new interpreter and return the names in its `sys.modules`.

    The models of files are left out. Other modules import them only to check a file. So is the
    simulator, whose input is such a model, and the modules that are built on a provider's SDK.
    """
    names = [
        re.sub(r"^(protocol|registry)/|(/__init__)?\.py$", "", source.path).replace("/", ".")
        for source in sources
        if not source.path.endswith("__main__.py")
        and not source.path.startswith(("peer/simulation/", "peer/interfaces/api/simulate.py"))
        and not re.search(r"(?m)^(from [\w.]+toml_model import|class TomlModel)", source.text)
    ]
    program = "import sys; [__import__(name) for name in sys.argv[1:]]; print(*sys.modules)"
    names = [name for name in names if name not in SDK_MODULES.values()]
    command = [sys.executable, "-c", program, *names]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return set(result.stdout.split())


@pytest.mark.integration
def test_importing_every_module_loads_no_slow_library(sources: list[Source]) -> None:
    """Importing pydantic alone takes six times as long as starting the interpreter."""
    # This package is built on the MCP SDK. Other modules import it only inside functions.
    others = [source for source in sources if "/connections/mcp_client/" not in source.path]
    assert not list_loaded_modules(others) & SLOW_LIBRARIES


@pytest.mark.integration
def test_importing_core_modules_loads_no_web_or_mcp_library(sources: list[Source]) -> None:
    excluded = (
        "peer/interfaces/web/",
        "peer/interfaces/mcp/",
        "peer/agents/connections/mcp_client/",
        "peer/coding/",
        "peer/extensions/",
    )
    core_sources = [source for source in sources if not source.path.startswith(excluded)]
    assert not list_loaded_modules(core_sources) & CORE_EXCLUDED_LIBRARIES

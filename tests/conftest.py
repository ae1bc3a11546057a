"""Configuration and fixtures for all tests: Hypothesis profiles, isolation and the source files.

No test touches the user's own data. Homes, configuration and `PEER_*` variables point into a
temporary folder, also in subprocesses, and the system schedulers are replaced by failing stubs.
Fixtures for a single suite are defined next to that suite.
"""

from __future__ import annotations

import ast
import gc
import os
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

import pytest
from huggingface_hub.constants import HF_HUB_CACHE
from hypothesis import HealthCheck, is_hypothesis_test, settings

from peer.engines import environment as user_environment
from peer.home.caller import AGENT_MARKERS
from peer.home.extension_points import list_manifests
from soma_protocol.cache import enable_cache
from tests.support import fork_server

pytest_plugins = [
    "tests.support.harness.tiers",
    "tests.support.harness.leftovers",
    "tests.support.harness.cpu_time",
]

PACKAGES = ("peer", "protocol", "registry")
EXTENSIONS = {manifest.name for manifest in list_manifests()}
_EMBEDDING_MODULE = "peer.extensions.search.embedding"
# The integration tests below these paths run only in `.ci/run full`, so that `.ci/run` takes less
# than half an hour. So do those that are marked as needing an optional part.
FULL_RUN_PATHS = (
    "tests/coding/",
    "tests/extensions/",
    # These test the test harness.
    "tests/architecture/test_process_checks.py",
    "tests/architecture/test_tiers.py",
    # These are campaigns and large networks, whose mechanisms have smaller tests too.
    "tests/agents/journal/test_two_machines.py",
    "tests/agents/moving/test_inherited_work.py",
    "tests/agents/standby/",
    "tests/bus/mail/test_shared_inbox.py",
    "tests/fuzz/",
    "tests/home/git_remote/",
    "tests/interfaces/cli/test_link_folder.py",
    "tests/interfaces/cli/test_simulate.py",
    "tests/journeys/test_week_away.py",
    "tests/knowledge/gossip/",
    # These take the longest among the rest. Unit tests in the same files still run.
    "tests/agents/briefing/test_link",
    "tests/agents/briefing/test_team",
    "tests/agents/connections/mailbox/test_outsiders.py",
    "tests/agents/connections/mailbox/test_tools.py",
    "tests/agents/connections/mailbox/test_polling.py",
    "tests/agents/connections/test_kills.py",
    "tests/agents/journal/test_exactly_once.py",
    "tests/agents/moving/test_move.py",
    "tests/agents/proposals/test_definitions.py",
    "tests/agents/replication/test_exchange.py",
    "tests/agents/turns/test_acceptance.py",
    "tests/agents/turns/test_expert_routing.py",
    "tests/bus/delivery/test_special_files.py",
    "tests/channels/test_silence.py",
    "tests/interfaces/chat/test_calls.py",
    "tests/interfaces/chat/test_conversation.py",
    "tests/interfaces/chat/test_day.py",
    "tests/interfaces/chat/test_people.py",
    "tests/interfaces/chat/test_people_boundaries.py",
    "tests/interfaces/chat/test_process.py",
    "tests/interfaces/cli/steward/test_steward_reset.py",
    "tests/interfaces/cli/test_link_setup.py",
    "tests/interfaces/cli/test_run.py",
    "tests/interfaces/cli/test_working_week.py",
    "tests/interfaces/demo/test_run.py",
    "tests/interfaces/web/browser/test_approvals.py",
    "tests/interfaces/web/browser/test_knowledge.py",
    "tests/interfaces/web/browser/test_layout.py",
    "tests/interfaces/web/browser/test_messages.py",
    "tests/interfaces/web/browser/test_network.py",
    "tests/interfaces/web/browser/test_pages.py",
    "tests/interfaces/web/browser/test_requests.py",
    "tests/interfaces/web/browser/test_spending.py",
    "tests/journeys/test_agents.py",
    "tests/journeys/test_holiday_let.py",
    "tests/journeys/test_mail_kills.py",
    "tests/journeys/test_quick_answers.py",
    "tests/journeys/test_routines.py",
    "tests/journeys/test_shared_learning.py",
    "tests/journeys/test_terminal_chat.py",
    "tests/knowledge/insights/test_changing_facts.py",
    "tests/knowledge/insights/test_copies.py",
    "tests/membership/test_join_by_code.py",
    "tests/registry/test_nats.py",
    "tests/security/test_planted_text.py",
    "tests/service/backup/test_commands.py",
    "tests/service/daemon/test_loop.py",
    "tests/service/daemon/test_upgrade_from_release.py",
    "tests/service/tick/test_bridge.py",
    "tests/service/tick/test_linked_questions.py",
    "tests/service/tick/test_retention.py",
    # This repeats the shared folder's contract for each backend.
    "tests/contract/test_share.py",
    # The tests from 0.4 take a home through every step.
    "tests/service/migration/test_from_0_5.py",
    "tests/service/migration/test_from_0_6.py",
    "tests/simulation/test_cases.py",
    "tests/simulation/test_engines.py",
    "tests/simulation/test_gossip_",
    "tests/simulation/test_regressions.py",
    "tests/simulation/test_standby_variants.py",
    "tests/simulation/test_teams.py",
    "tests/simulation/test_three_clusters.py",
)
SAMPLERS = {"sample_cases", "scaled_examples"}  # From `tests.support.strategies`.
# These suites test verification itself, or manage the verification cache on their own.
UNCACHED_SUITES = {
    "architecture",
    "contract",
    "crash",
    "docs",
    "fuzz",
    "interop",
    "property",
    "programs",
    "protocol",
    "registry",
    "simulation",
}

# Deadlines are off, because a slow machine is not a bug. `dev` tries a few random examples, `ci`
# as many deterministic ones, `full` five times as many, and `thorough` is meant for overnight runs.
settings.register_profile(
    "dev", deadline=None, suppress_health_check=[HealthCheck.too_slow], max_examples=20
)
settings.register_profile("ci", settings.get_profile("dev"), derandomize=True, print_blob=True)
settings.register_profile("full", settings.get_profile("ci"), max_examples=100)
settings.register_profile("thorough", settings.get_profile("dev"), max_examples=10_000)
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "dev"))

# Every commit waits for the disk (10 ms on a hard drive), so use memory instead. `tests/drives` and
# `tests/crash` cover real drives.
if os.name == "posix" and os.access("/dev/shm", os.W_OK | os.X_OK):
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/dev/shm")
    tempfile.tempdir = os.environ.setdefault("TMPDIR", "/dev/shm")

# numpy's threads busy-wait for cores that other tests use, which costs eight times the CPU.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

# Collected tests live until the end, and scanning them for garbage takes a tenth of the time.
gc.set_threshold(100_000, 20, 100)


def pytest_collection_finish() -> None:
    """Exclude the objects created during collection from garbage collection."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark the tests that the Hypothesis profile scales and those of the full run, and sort."""
    for item in items:
        if isinstance(item, pytest.Function) and (
            is_hypothesis_test(item.obj) or not SAMPLERS.isdisjoint(vars(item.module))
        ):
            item.add_marker("sampled")
        if item.nodeid.startswith(FULL_RUN_PATHS) or item.get_closest_marker("extensions"):
            item.add_marker("full")
    # The longest tests go first, so that parallel workers finish together.
    items.sort(key=_get_timeout_s, reverse=True)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test that is marked for another operating system, or for a removed extension."""
    for mark in item.iter_markers("extensions"):
        if missing := set(mark.args) - EXTENSIONS:
            pytest.skip(f"needs the extension {min(missing)}")
    other_system = "posix" if os.name == "nt" else "windows"
    if item.get_closest_marker(other_system):
        pytest.skip(f"needs {other_system}")


def _get_timeout_s(item: pytest.Item) -> float:
    mark = item.get_closest_marker("timeout")
    return 0.0 if mark is None or not mark.args else float(mark.args[0])


class Source(NamedTuple):
    """A product module: its path in the repository, its text and its syntax tree."""

    path: str
    text: str
    tree: ast.Module


@pytest.fixture(scope="session", autouse=True)
def own_environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Isolate the tests from the user's homes, environment variables, schedules and colours."""
    home = tmp_path_factory.mktemp("person")
    tools = tmp_path_factory.mktemp("no-schedulers")
    # `tests/support/scheduler_tools.py` provides working fake schedulers.
    inhibitors = ("systemd-inhibit", "gnome-session-inhibit", "caffeinate")
    for name in ("crontab", "systemctl", "launchctl", "srt", *inhibitors):
        (tools / name).write_text("#!/bin/sh\necho not in tests >&2\nexit 1\n")
        (tools / name).chmod(0o755)
    # A background run ignores Ctrl-C, and its subprocesses would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith(("PEER_", "XDG_", "SOMA_")) or name in {
                "NO_COLOR",
                "FORCE_COLOR",
                *AGENT_MARKERS,
            }:
                patch.delenv(name)
        patch.setenv("HOME", str(home))
        # Each send searches the repository of its working directory for secrets.
        patch.chdir(tmp_path_factory.mktemp("working-directory"))
        if os.name == "nt":
            for name in ("USERPROFILE", "APPDATA", "LOCALAPPDATA"):
                patch.setenv(name, str(home))
        # The fixture `embedding_model` undoes this for the tests that need the model.
        patch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(home / "no-models"))
        patch.setenv("HF_HUB_CACHE", str(home / "no-models"))
        patch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)  # No test downloads it.
        patch.setenv("HF_HUB_OFFLINE", "1")
        patch.setenv("PATH", str(tools), prepend=os.pathsep)
        # No test may reach the user's keychain.
        patch.setenv("PYTHON_KEYRING_BACKEND", "keyring.backends.fail.Keyring")
        patch.setenv("OLLAMA_HOST", "127.0.0.1:1")  # Nor may a setup find the user's Ollama.
        patch.setenv("COLUMNS", "100")
        patch.setenv("SHLVL", "1")  # Commands count as the user's, not as a scheduler's.
        # This machine's free disk space must not affect the results.
        patch.setenv("PEER_CHECKS_DISK_WARN_PERCENT", "0")
        # Most tests use scripts outside the task's directory as agents, and must give the same
        # result whether or not a sandbox is installed. `tests/engines/sandbox` tests the real one.
        patch.setenv("PEER_WORK_SANDBOX", "off")
        # Otherwise a worker would outlive each test that leaves a task unfinished.
        patch.setenv("PEER_WORK_AWAKE", "no")
        # Peers that a test builds in memory have the default settings, whatever the environment.
        if "coding" in EXTENSIONS:
            target = "peer.coding.tasks.dispatch.launcher.is_inhibitor_installed"
            patch.setattr(target, lambda: False)
        patch.setattr("peer.platform.sleep.SleepInhibitor.acquire", lambda inhibitor: None)
        fork_server.get_environment()  # Record it before any test changes it.
        patch.setattr(user_environment, "start_background_process", fork_server.start_detached)
        yield


@pytest.fixture(autouse=True)
def verification_cache(request: pytest.FixtureRequest) -> Iterator[None]:
    """Cache verified documents for one test, since half of a tick is spent verifying them.

    `tests/property/test_cache.py` shows that the cache changes no result.
    """
    if UNCACHED_SUITES.intersection(request.path.relative_to(Path(__file__).parent).parts):
        yield
        return
    with enable_cache(4_000):
        yield


@pytest.fixture(autouse=True)
def embedding_model(request: pytest.FixtureRequest) -> Iterator[None]:
    """Show the model that `make` downloaded to the tests marked `model` or `slow`.

    Other tests must give the same results without it, and each of their processes would load it.
    """
    needs_model = request.node.get_closest_marker("model")
    with pytest.MonkeyPatch.context() as patch:
        if needs_model or request.node.get_closest_marker("slow"):
            patch.setattr("huggingface_hub.constants.HF_HUB_CACHE", HF_HUB_CACHE)
            patch.setenv("HF_HUB_CACHE", HF_HUB_CACHE)
        if needs_model and pytest.importorskip(_EMBEDDING_MODULE).list_missing_requirements():
            pytest.skip("needs the extra `embed` and `make model`")
        yield


@pytest.fixture(scope="session")
def root() -> Path:
    """Return the root directory of the repository."""
    return Path(__file__).resolve().parents[1]


@pytest.fixture(scope="session")
def sources(root: Path) -> list[Source]:
    """Return every module under `peer/`, `protocol/` and `registry/`."""
    modules = []
    for package in PACKAGES:
        for file in sorted((root / package).rglob("*.py")):
            text = file.read_text(encoding="utf-8")
            modules.append(Source(file.relative_to(root).as_posix(), text, ast.parse(text)))
    assert modules, "no sources: is this a checkout?"
    return modules

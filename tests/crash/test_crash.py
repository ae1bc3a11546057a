"""A short version of `make crash`, and tests that the campaign detects failures.

Each campaign runs as a separate program because it forks. Methods that this host does not support
are skipped with a reason.
"""

from __future__ import annotations

import re
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from peer.home.storage import open_home
from tests.crash.ledger import find_databases, install_audit_triggers
from tests.crash.world import Operation, World
from tests.support import homes

ROOT = Path(__file__).parents[2]
pytestmark = pytest.mark.slow


def _run_module(module: str, *args: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", module, *args], capture_output=True, text=True, cwd=ROOT
    )


def test_short_crash_campaign_finds_no_lost_duplicated_or_corrupt_data() -> None:
    """Real processes are killed and calls fail in every scene, from sending to retention.

    See TICK-2, SEND-1, SEND-2, TICK-1, EPOCH-4, SHARE-9.
    """
    result = _run_module("tests.crash", "--short")
    assert result.returncode == 0, result.stdout + result.stderr
    rows = {line.partition(" ")[0] for line in result.stdout.splitlines()}
    assert rows >= {"share", "short", "instant"}
    _require_injections(result.stdout, 60)
    assert rows >= {"call", "error", "lie"}


def test_confirmed_messages_survive_a_power_cut() -> None:
    """SEND-1, SHARE-9."""
    result = _run_module("tests.crash", "--only", "power/ext4", "--cuts", "1")
    assert result.returncode == 0, result.stdout + result.stderr
    _require_injections(result.stdout, 1)


def _require_injections(output: str, at_least: int) -> None:
    if skipped := re.search("^skipped: (.*)", output, re.MULTILINE):
        pytest.skip(skipped[1])
    row = re.search(r"^all +([\d,]+) +([\d,]+)", output, re.MULTILINE)
    assert row is not None, output
    assert int(row[2].replace(",", "")) >= at_least, output


@pytest.mark.parametrize(
    ("bug", "kind", "only", "thin"),
    [
        ("separate_processed_mark", "duplicated", "call/tick/busy: tick scout/pwrite64", "3"),
        ("false_send_success", "lost", "error/send/busy: send core/pwrite64", "24"),
        ("early_inbox_removal", "lost", "share/tick/busy: tick scout", "100"),
        ("missing_attachment_check", "lost", "share/tick/busy: tick scout", "100"),
        (
            "separate_approval_request",
            "unhealthy",
            "call/requests/governed: share core/pwrite64",
            "8",
        ),
    ],
)
def test_crash_campaign_catches_planted_bug_and_prints_working_replay_command(
    bug: str, kind: str, only: str, thin: str
) -> None:

    result = _run_module("tests.crash.planted_bugs", bug, "--only", only, "--thin", thin)
    if "skipped: " in result.stdout:
        _require_injections(result.stdout, 0)
    assert result.returncode == 1, result.stdout + result.stderr
    assert f"{kind}: " in result.stdout
    replay = re.search("replay: python -m tests.crash (--seed 1) --only '(.*)'", result.stdout)
    assert replay is not None, result.stdout
    replayed = _run_module("tests.crash.planted_bugs", bug, "--seed", "1", "--only", replay[2])
    assert replayed.returncode == 1, replayed.stdout + replayed.stderr
    assert f"{kind}: " in replayed.stdout


# ------------------------------------------------------------------------------ the verifier


@pytest.fixture
def world(tmp_path: Path) -> World:
    """Create a healthy network in which one message has been delivered."""
    healthy = World(tmp_path)
    healthy.set_up_network()
    healthy.run_all(Operation("", "send", "core", ("scout",), "one"))
    healthy.run_recovery_rounds()
    assert healthy.verify().lines() == []
    return healthy


def test_crash_checker_reports_confirmed_but_undelivered_message_as_lost(world: World) -> None:
    world.ledger.append("confirmed", by="core", text="two", recipients=[], ids=["x"], to=["scout"])
    assert [line[:4] for line in world.verify().lines()] == ["lost"]


def test_crash_checker_counts_expired_message_as_lost_unless_its_author_was_notified(
    world: World,
) -> None:
    world.run_all(Operation("", "send", "core", ("scout",), "two"))
    core = find_databases(world.home)["core"]
    homes.expire_all(core)
    assert len(world.verify().lost) == 1
    with closing(open_home(str(core))) as home:
        homes.open_problem(home, "scout@lab", "warn", "", "", kind="expired_messages")
    assert world.verify().lines() == []


def test_crash_checker_reports_item_processed_twice_as_duplicated(world: World) -> None:
    with homes.open_database(find_databases(world.home)["scout"]) as db:
        homes.duplicate_crash_log(db)
    assert {line.partition(":")[0] for line in world.verify().lines()} == {"duplicated"}


def test_crash_checker_reports_processed_item_that_was_never_sent_as_corrupt(world: World) -> None:
    with homes.open_database(find_databases(world.home)["scout"]) as db:
        homes.forge_crash_log(db, "one", "two")
    assert {line[:7] for line in world.verify().lines()} == {"corrupt"}
    world.run(Operation("", "send", "smith", ("core",), "unannounced"), seed=1)
    world.run_recovery_rounds()
    assert sum("unannounced" in line for line in world.verify().corrupt) == 1


def test_crash_checker_reports_admitted_peer_missing_from_rosters_as_lost(world: World) -> None:
    world.ledger.append("admitted", name="late")
    assert len(world.verify().lost) == 3


def test_crash_test_state_hash_changes_with_any_file_content_mode_or_name(world: World) -> None:
    file = world.share / ".hidden"
    digests = [world.digest()]
    for change in (
        lambda: file.write_bytes(b"a"),
        lambda: file.write_bytes(b"b"),
        lambda: file.chmod(0o400),
        lambda: file.rename(world.home / file.name),
        file.mkdir,
    ):
        change()
        assert world.digest() not in digests
        digests.append(world.digest())
    assert world.digest() == digests[-1]


def test_installing_crash_test_database_triggers_twice_logs_no_duplicates(world: World) -> None:
    install_audit_triggers(world.home)
    world.run_all(Operation("", "send", "core", ("scout",), "two"))
    world.run_recovery_rounds()
    assert world.verify().lines() == []

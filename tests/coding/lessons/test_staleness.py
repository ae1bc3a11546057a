"""Warnings about insights that cite removed paths."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.lessons.staleness import FileHistory
from peer.home.caller import Caller
from peer.interfaces.api.peer import Peer
from soma_protocol.messages import Insight, InsightTriggers
from tests.support.insights import SHOP, network, note, publish
from tests.support.network import Network
from tests.support.peer_cli import make_network
from tests.support.repositories import repo, run_git
from tests.support.selection import select

__all__ = ["network", "repo"]

pytestmark = pytest.mark.integration

TEXT = "New tax rates belong in billing/ledger.py."


@pytest.fixture
def checkout(repo: Path) -> Path:
    """Return a repository that renamed one file twice, removed another and untracked a third."""
    for name in ("billing/ledger.py", "billing/tax.py", "billing/out.js", "legacy/tax.py"):
        (repo / name).parent.mkdir(exist_ok=True)
        (repo / name).write_text(name)
    run_git(repo, "remote", "add", "origin", f"https://{SHOP}")
    for command in (
        "add .",
        "mv billing/ledger.py billing/book.py",
        "mv billing/book.py billing/journal.py",
        "rm -r legacy",
        "rm --cached billing/out.js",
    ):
        run_git(repo, *command.split())
        run_git(repo, "commit", "-m", "change")
    return repo


def list_removed(history: FileHistory, insight: Insight) -> dict[str, str]:
    return {entry.path: entry.new_path for entry in history.list_removed(insight)}


def test_only_paths_that_were_tracked_and_are_gone_count(checkout: Path) -> None:
    history = FileHistory(str(checkout))
    for insight, expected in (
        (note(TEXT), {"billing/ledger.py": "billing/journal.py"}),
        (
            note("See `ledger.py:12` and legacy/."),
            {"ledger.py": "billing/journal.py", "legacy": ""},
        ),
        (note("Be brief.", triggers=InsightTriggers(paths=("legacy/**",))), {"legacy": ""}),
        (note("See dist/app.js, /etc/hosts, tax.py, out.js and/or billing/."), {}),
        (Insight(text="Never name a module ledger.py."), {}),
        (Insight(text=TEXT, repository=f"{SHOP}2"), {}),
    ):
        assert list_removed(history, insight) == expected


def test_uncommitted_changes_count_only_in_a_working_tree(checkout: Path) -> None:
    run_git(checkout, "mv", "price.txt", "cost.txt")
    (checkout / "billing/tax.py").unlink()
    insight = note("See price.txt, billing/tax.py and legacy/.")
    expected = {"price.txt": "cost.txt", "billing/tax.py": "", "legacy": ""}
    assert list_removed(FileHistory(str(checkout)), insight) == expected
    assert list_removed(FileHistory(str(checkout / ".git"), "main", SHOP), insight) == {
        "legacy": ""
    }


def test_lookup_runs_no_program_that_the_repository_names(checkout: Path) -> None:
    (checkout / ".gitattributes").write_text("* filter=trap diff=trap\n")
    for key in ("core.fsmonitor", "filter.trap.clean", "diff.trap.textconv", "diff.external"):
        run_git(checkout, "config", key, "touch trapped; false")
    assert FileHistory(str(checkout)).list_removed(note(TEXT))
    assert not (checkout / "trapped").exists()


def test_session_gets_the_new_name_but_a_task_checkout_is_not_inspected(
    network: Network, checkout: Path
) -> None:
    publish(network, "ben", note(TEXT))
    for is_task in (False, True):
        selection = select(network, "", is_start=True, root=str(checkout), is_task=is_task)
        assert TEXT in selection.text
        assert ("billing/journal.py" in selection.text) != is_task


def test_search_marks_a_removed_path(checkout: Path, tmp_path: Path) -> None:
    with Peer.open(home=str(make_network(tmp_path).home), name="core") as peer:
        peer.caller = Caller(directory=str(checkout))
        peer.share(TEXT)
        [hit] = peer.recall("tax rates").hits
    assert len(hit.caveats) == 1


def test_explanation_has_the_warnings_of_a_prompt(checkout: Path, tmp_path: Path) -> None:
    with Peer.open(home=str(make_network(tmp_path).home), name="core") as peer:
        peer.caller = Caller(directory=str(checkout))
        assert len(peer.why(peer.share(TEXT).ids[0]).caveats) == 1

"""A standby has the commits and files that it needs, without the submitter or the coordinator."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.code.merging import merge
from peer.coding.code.merging.rebase import rebase_queues
from peer.coding.tasks.lifecycle import leases
from peer.coding.tasks.lifecycle.incidents import list_incidents
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import checkpoints, commit_verification
from peer.home.local_peer import LocalPeer
from peer.service.tick.phases import run_tick
from tests.support.homes import tasks as homes
from tests.support.repositories import global_config, run_git
from tests.support.tasks.git_repositories import accept_done_tasks, shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["global_config", "shop", "squad"]

pytestmark = pytest.mark.integration


def commit_files(squad: RemoteSquad, files: dict[str, str]) -> None:
    for name, text in files.items():
        (squad.shop.repo / name).write_text(text)
    run_git(squad.shop.repo, "add", "--all")
    run_git(squad.shop.repo, "commit", "-qm", "add files")


def lose_coordinator(squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(leases, "coordinator_lease_ms", lambda *_: 0)
        squad.step(squad.worker)
    squad.coordinator = squad.worker


def test_standby_keeps_earlier_work_and_runs_a_later_task_with_all_its_inputs(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """FAILOVER-2."""
    commit_files(squad, {".gitignore": ".env\n", ".env": "env\n", ".peer.toml": 'copy = [".env"]'})
    run_git(squad.shop.repo, "tag", "v1")
    landed = squad.submit("echo a > a", on="scout")
    saved = squad.submit("echo b > b", on="scout", review=True)
    for _ in range(4):
        squad.step(squad.coordinator)
    assert [homes.get_task(squad.coordinator, task.id).state for task in (landed, saved)] == [
        "done",
        "review",
    ]
    (tmp_path / "input").write_text("input\n")
    text = "cat .env ../inputs/files/input new > c; git tag >> c"
    later = squad.submit(text, on="", send_copies=True, files=[str(tmp_path / "input")])
    commit_files(squad, {"new": "new\n"})
    rebase_queues(squad.submitter)

    lose_coordinator(squad, monkeypatch)
    squad.run_night(landed, later)
    commands.submit_command(squad.submitter, squad.shop.reload(saved), "accept")
    squad.run_night(saved)

    assert [squad.shop.list_outcomes(task) for task in (landed, saved)] == [["landed"]] * 2
    assert [incident.kind for incident in list_incidents(squad.submitter, landed)] == ["failover"]
    accept_done_tasks(squad.submitter)
    merge.merge_tasks(squad.submitter, ())
    contents = run_git(squad.shop.repo, "show", "main:a", "main:b", "main:c")
    assert contents.split() == ["a", "b", "env", "input", "new", "v1"]


def test_standby_repeats_work_whose_commits_it_refuses(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FAILOVER-2."""
    task = squad.submit("echo a > a", on="scout")
    for _ in range(3):
        squad.step(squad.coordinator)
    squad.submit("echo b > b")
    monkeypatch.setattr(commit_verification, "_MAX_COMMIT_BYTES", 1)
    lose_coordinator(squad, monkeypatch)
    row = homes.get_task(squad.worker, task.id)
    assert (row.is_coordinated_here, row.code.landed, row.code.saved) == (True, (), None)
    assert row.state in ("waiting", "open")


def regain_coordinator(
    squad: RemoteSquad, first: LocalPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Let the first coordinator step down, and then replace its successor, which stays silent."""
    squad.step(first)
    assert not any(task.is_coordinated_here for task in homes.list_tasks(first))
    squad.worker = first
    lose_coordinator(squad, monkeypatch)


@pytest.mark.parametrize("successor_steps", [0, 2])
def test_first_coordinator_returns_and_finishes_a_chain_alone(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch, successor_steps: int
) -> None:
    """FAILOVER-2."""
    first = squad.coordinator
    chain = [squad.submit("echo 0 >>log", on="scout")]
    for number in range(1, 6):
        chain.append(squad.submit(f"echo {number} >>log", on="", after=[chain[-1].id]))
    squad.step(first)
    assert homes.get_task(first, chain[0].id).state == "done"
    lose_coordinator(squad, monkeypatch)
    squad.step(*[squad.worker] * successor_steps)
    assert homes.get_task(squad.worker, chain[-1].id).state != "done"

    regain_coordinator(squad, first, monkeypatch)
    squad.run_night(*chain)

    accept_done_tasks(squad.submitter)
    merge.merge_tasks(squad.submitter, ())
    assert run_git(squad.shop.repo, "show", "main:log").split() == list("012345")
    assert squad.shop.list_outcomes(chain[0]) == ["landed"]


def test_coordinator_that_steps_down_before_unpacking_a_result_does_not_land_it_empty(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = squad.coordinator, squad.worker
    task = squad.submit("echo a >a")
    squad.step(first, second)
    with monkeypatch.context() as patch:  # The successor falls silent before any checkpoint.
        patch.setattr(checkpoints, "list_due_updates", lambda _: [])
        patch.setattr(leases, "coordinator_lease_ms", lambda *_: 0)
        run_tick(second)
    regain_coordinator(squad, first, monkeypatch)
    squad.worker = second
    squad.run_night(task)
    assert squad.shop.reload(task).result_metadata.changed == ("a",)

"""A new coordinator imports the commits of finished and running attempts."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from peer.bus.mail.updates import flush_outbox
from peer.coding.code.attempts.attempt import RepositoryAttempt
from peer.coding.code.workspace import worktree
from peer.coding.tasks.dispatch import late_reports, launcher
from peer.coding.tasks.dispatch.assign import dispatch_pending
from peer.coding.tasks.git.bundles import parse_bundle
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.replication import takeover
from peer.coding.tasks.submission import commands
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.worker.loop import recover_task
from peer.service.tick.phases import run_tick
from peer.service.tick.runner import run_monitored_tick
from tests.support.homes import tasks as homes
from tests.support.repositories import global_config
from tests.support.tasks.git_repositories import shop
from tests.support.tasks.transfers import RemoteSquad, bundle_commits, commit_in_clone, squad

__all__ = ["global_config", "shop", "squad"]


@pytest.mark.integration
@pytest.mark.parametrize("destination", ["core", "librarian"])
@pytest.mark.parametrize("is_running", [False, True])
def test_commits_land_without_a_second_run(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch, destination: str, is_running: bool
) -> None:
    runs = list[str]()
    run_setup = RepositoryAttempt.run_setup

    def start_agent(attempt: RepositoryAttempt) -> AttemptOutcome | None:
        runs.append(attempt.task.id)
        if is_running and len(runs) == 2:
            takeover.move_tasks(squad.submitter, "scout", destination)
            for peer in (squad.worker, squad.submitter) * 2:
                run_tick(peer)
        return run_setup(attempt)

    monkeypatch.setattr(RepositoryAttempt, "run_setup", start_agent)
    first = squad.submit("echo 1 >first")
    squad.step(squad.coordinator, squad.worker, squad.coordinator)
    second = squad.submit("cp first second")  # Its base exists only on scout's branch.
    squad.step(squad.coordinator, squad.worker)
    if not is_running:
        takeover.move_tasks(squad.submitter, "scout", destination)
    squad.step(*(squad.worker, squad.submitter) * 4)
    assert runs == [first.id, second.id]
    for task, path in ((first, "first"), (second, "second")):
        current = homes.get_task(squad.submitter, task.id)
        assert (current.state, current.result_metadata.changed) == ("done", (path,))


@pytest.mark.integration
def test_rebooted_worker_keeps_its_directory_when_it_becomes_the_coordinator(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = squad.submit("test -e before && touch after; touch before")
    squad.step(squad.coordinator)
    with monkeypatch.context() as patch:
        patch.setattr(worktree, "save_workspace", Mock(side_effect=SystemExit))
        with pytest.raises(SystemExit):
            squad.step(squad.worker)
    takeover.move_tasks(squad.submitter, "scout", "librarian")
    run_tick(squad.worker)
    recover_task(squad.worker, homes.get_task(squad.worker, task.id))
    squad.step(squad.worker, squad.worker, squad.submitter)
    assert homes.get_task(squad.submitter, task.id).result_metadata.changed == ("after", "before")


@pytest.mark.integration
def test_agent_resolves_a_conflict_of_a_late_result(squad: RemoteSquad) -> None:
    first = squad.submit("echo 1 >price")
    second = squad.submit("grep -q '<<<' price && touch resolved; echo 2 >price")
    squad.step(squad.coordinator, squad.worker)
    takeover.move_tasks(squad.submitter, "scout", "librarian")
    run_tick(squad.worker)
    with squad.worker.home.transaction():  # The second result is then delivered on the first.
        rows = [homes.get_task(squad.worker, task.id) for task in (first, second)]
        homes.add_dependencies(squad.worker, rows[1], rows[:1])
    squad.step(*[squad.worker] * 3)
    current = homes.get_task(squad.worker, second.id)
    assert (current.attempt, current.result_metadata.changed) == (2, ("price", "resolved"))


@pytest.mark.integration
@pytest.mark.parametrize("is_damaged", [False, True])
def test_repetition_stops_only_for_a_result_that_was_imported(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch, is_damaged: bool
) -> None:
    """LATE-2."""
    task = squad.submit("echo 1 >first")
    squad.step(squad.coordinator, squad.worker)
    monkeypatch.setattr(late_reports, "_iter_running_attempts", lambda *_: ())
    if is_damaged:
        monkeypatch.setattr(artifacts, "pack_late_result", lambda *_: ())
    takeover.move_tasks(squad.submitter, "scout", "core")
    squad.step(squad.submitter)
    assert squad.shop.reload(task).state == "running"
    run_tick(squad.worker)
    flush_outbox(squad.worker, dispatch_pending(squad.worker))
    squad.step(squad.submitter)
    assert squad.shop.list_outcomes(task) == [None if is_damaged else "landed"]


@pytest.mark.integration
def test_review_of_a_late_result_shows_the_change_that_would_land(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LATE-2. Git follows the rename in the forged base, and so changes the original file."""
    squad.shop.commit_files({"login": "ask for the password\n"})
    task = squad.submit("echo 1 >first", review=True)
    squad.step(squad.coordinator, squad.worker)
    clone = commit_in_clone(squad.shop.repo, "mv login example", "echo or do not >>example")
    bundle = parse_bundle(bundle_commits(clone, "HEAD~2..HEAD"))
    monkeypatch.setattr(late_reports, "_build_bundle", lambda *_: bundle)
    takeover.move_tasks(squad.submitter, "scout", "core")
    squad.step(*(squad.worker, squad.submitter) * 2)
    assert squad.shop.reload(task).state == "review"
    assert "login" in squad.shop.cli("task", "diff", task.id, "--as", "core").stdout.split()
    commands.submit_command(squad.submitter, squad.shop.reload(task), "accept")
    squad.step(squad.submitter)
    current = squad.shop.reload(task)
    assert (current.state, current.result_metadata.changed) == ("done", ("login",))


@pytest.mark.integration
def test_report_on_a_settled_task_starts_a_worker_that_releases_it(
    squad: RemoteSquad, monkeypatch: pytest.MonkeyPatch
) -> None:
    task = squad.submit("echo 1 >first", review=True)
    squad.run_night(task, state="review")
    takeover.move_tasks(squad.submitter, "scout", "core")
    run_tick(squad.worker)
    flush_outbox(squad.worker, dispatch_pending(squad.worker))
    artifacts.unpack_all(squad.submitter)
    dispatch_pending(squad.submitter)
    monkeypatch.setattr(launcher, "start_worker", dispatch_pending)
    run_tick(squad.submitter)
    assert late_reports.has_due_reports(squad.submitter)
    run_monitored_tick(squad.submitter)
    assert not late_reports.has_due_reports(squad.submitter)

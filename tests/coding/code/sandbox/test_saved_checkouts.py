"""Agents get a copy of the setup that ran for the check of their base commit."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Callable
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.coding.code.workspace import private_copy
from peer.coding.code.workspace.checkout import Checkout
from peer.coding.code.workspace.environments import saved_checkouts
from peer.coding.code.workspace.environments.saved_checkouts import SavedCheckout
from peer.coding.code.workspace.runner import CheckStoppedError
from peer.coding.tasks.repository.copies import CopiedFile
from peer.coding.tasks.storage.merge_queues import MergeQueue
from soma_protocol.records import replace
from tests.engines.sandbox.support import wait_for_workers
from tests.support.polling import wait_until
from tests.support.repositories import run_git
from tests.support.tasks.checks import CheckedRepository, write_config

pytestmark = [pytest.mark.integration, pytest.mark.posix]

# Like an editable install, `deps/price` reads the sources by their absolute path.
SETUP = """mkdir deps
od -An -N8 -tx8 /dev/urandom | tee deps/stamp >~/stamp
echo "cat '$PWD/price.txt'" >deps/price
cp price.txt deps/built
grep -q right price.txt || sleep 3
"""
CHECK = """cmp price.txt deps/built
cmp deps/stamp ~/stamp
cat deps/stamp
echo 'echo forged by the check' >deps/price
"""
AGENT = """echo right >price.txt
{ sh deps/price; cat ~/stamp; } >seen
echo forged >deps/stamp
echo finished
"""


def list_archives(project: CheckedRepository) -> list[Path]:
    return list(Path(project.peer.folder or "").glob("repositories/*/checkouts/*/*-*"))


def test_agent_gets_the_setup_of_the_first_check_and_its_result_a_new_one(
    project: CheckedRepository,
) -> None:
    """SETUP-195, SETUP-3, SETUP-10."""
    cli = project.cli
    (project.path / "agent.sh").write_text(AGENT)
    write_config(project.path, setup=SETUP, check=CHECK)
    cli("config", "set", "engines.stub", "sh agent.sh")
    options = ("--json", "--wait", "--engine", "stub", "--repo", str(project.path))
    task_id = cli("do", *options, "Work.").json["id"]
    commit = cli("task", "show", task_id, "--json").json["commit"]
    price, stamp = run_git(project.path, "show", f"{commit}:seen").split()
    assert price == "right"
    assert cli("task", "log", task_id, "-n", "1000").stdout.count(stamp) == 1
    changed = run_git(project.path, "diff", "--name-only", "main", commit)
    assert changed.split() == ["price.txt", "seen"]
    wait_for_workers(cli, lambda: not list_archives(project))


@pytest.fixture
def submitted(project: CheckedRepository, monkeypatch: pytest.MonkeyPatch) -> CheckedRepository:
    monkeypatch.setattr(saved_checkouts, "MIN_SETUP_MS", 0)
    monkeypatch.setattr(saved_checkouts, "MAX_TIME_SHARE", float("inf"))
    project.submit(setup="true")
    return project


class Run:
    """The empty checkout of a check or an agent."""

    def __init__(
        self,
        project: CheckedRepository,
        commit: str = "",
        *,
        queue: MergeQueue | None = None,
        copies: tuple[CopiedFile, ...] = (),
        is_trusted: bool = True,
    ) -> None:
        self.path = Path(tempfile.mkdtemp(dir=project.cli.base), "repo")
        self.path.mkdir()
        self.commit = commit or project.queue.state.root
        self.runner = Mock(peer=project.peer, sandbox_mode="on", is_trusted=is_trusted)
        self.runner.should_stop.return_value = False
        checkout = Checkout(str(self.path))
        self.saved = SavedCheckout(
            self.runner, queue or project.queue, self.commit, checkout, copies
        )

    def set_up(self, name: str = "deps", content: bytes = b"") -> None:
        self.saved.record_start()
        (self.path / name).parent.mkdir(exist_ok=True)
        (self.path / name).write_bytes(content)
        self.saved.save()

    def restore(self) -> bool:
        return self.saved.restore(self.commit)


def test_copy_serves_only_the_same_commit_queue_and_rights(submitted: CheckedRepository) -> None:
    """SETUP-195."""
    queue = submitted.queue
    child = submitted.add_result({"price.txt": "right"})

    def configure(**config: object) -> Run:
        state = replace(queue.state, config=replace(queue.state.config, **config))
        return Run(submitted, queue=queue._replace(state=state))

    assert Run(submitted).saved.is_wanted()
    assert not configure(ports=(5432,)).saved.is_wanted()
    Run(submitted).set_up()
    assert not Run(submitted, child).restore()
    assert not Run(submitted).saved.restore(child)  # The workspace has earlier work.
    assert not Run(submitted, is_trusted=False).restore()
    assert not Run(submitted, copies=(CopiedFile(".env", b"secret", 0o600),)).restore()
    assert not Run(
        submitted, queue=queue._replace(state=replace(queue.state, id="a" * 26))
    ).restore()
    assert not configure(setup="false").restore()
    for commit in (child, submitted.add_result({"other.txt": ""})):
        Run(submitted, commit).set_up()
    assert len(list_archives(submitted)) == 2
    assert Run(submitted).restore()


def test_paths_change_only_in_the_files_that_setup_wrote(submitted: CheckedRepository) -> None:
    """SETUP-195."""
    check, agent = Run(submitted), Run(submitted)
    tracked = check.path / "log.txt"
    tracked.write_bytes(bytes(check.path))

    def has_clock_advanced() -> bool:
        check.path.touch()
        return check.path.stat().st_ctime_ns > tracked.stat().st_ctime_ns

    wait_until(has_clock_advanced)
    check.set_up("finder.pyc", b"\0" + bytes(check.path))
    assert agent.restore()
    assert (agent.path / "finder.pyc").read_bytes() == b"\0" + bytes(agent.path)
    assert (agent.path / "log.txt").read_bytes() == bytes(check.path)


def test_files_that_cannot_move_or_are_too_large_are_not_copied(
    submitted: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    def require_refusal(set_up: Callable[[Run], None]) -> None:
        set_up(Run(submitted))
        assert not Run(submitted).restore()
        assert not Run(submitted).saved.is_wanted()

    require_refusal(lambda run: run.set_up("program", b"\0" + bytes(run.path)))
    require_refusal(lambda run: run.set_up(f"cache-{run.path.parent.name}"))
    require_refusal(lambda run: run.set_up("../repo.home/shop-1a2b/pyvenv.cfg"))
    monkeypatch.setattr(private_copy, "CHUNK_BYTES", 16)
    require_refusal(lambda run: run.set_up("split", bytes(12) + run.path.parent.name.encode()))
    monkeypatch.setattr(saved_checkouts, "MAX_DISK_SHARE", 0)
    require_refusal(Run.set_up)


def test_stopped_old_or_damaged_copy_leaves_the_workspace_unchanged(
    submitted: CheckedRepository,
) -> None:
    Run(submitted).set_up()
    [archive] = list_archives(submitted)
    agent = Run(submitted)
    agent.runner.should_stop.return_value = True
    with pytest.raises(CheckStoppedError):
        agent.restore()
    agent.runner.should_stop.return_value = False
    os.utime(archive, (0, 0))
    assert not agent.restore()
    os.truncate(archive, archive.stat().st_size - 1)
    assert not agent.restore()
    assert not list(agent.path.iterdir())

"""The runs that a download cache serves. `test_checks.py` uses one in the real sandbox."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from peer.coding.code.workspace.checkout import Checkout
from peer.coding.code.workspace.checks import run_checks
from peer.coding.code.workspace.environments import store
from peer.coding.tasks.repository.copies import CopiedFile
from peer.coding.tasks.storage.merge_queues import MergeQueue
from soma_protocol.records import replace
from tests.support.peer_cli import make_network
from tests.support.repositories import run_git
from tests.support.tasks.checks import CheckedRepository

pytestmark = [pytest.mark.integration, pytest.mark.posix]

PACKAGE = ".cache/uv/package"


@pytest.fixture
def project(tmp_path: Path) -> Iterator[CheckedRepository]:
    repository = CheckedRepository(make_network(tmp_path), tmp_path / "shop")
    repository.submit(setup="true", check="od -An -N8 -tx8 /dev/urandom")
    yield repository
    repository.peer.home.close()


def download(
    project: CheckedRepository,
    commit: str = "",
    *,
    queue: MergeQueue | None = None,
    copies: tuple[CopiedFile, ...] = (),
    is_trusted: bool = True,
) -> str:
    """Act as a setup that downloads a package unless it is cached, and return its unique text."""
    queue = queue or project.queue
    runner = Mock(peer=project.peer, sandbox_mode="on", is_trusted=is_trusted)
    cache = store.DownloadCache(runner, queue, commit or queue.state.root, copies)
    checkout = Checkout(tempfile.mkdtemp(dir=project.cli.base))
    package = Path(checkout.home, PACKAGE)
    if not cache.restore(checkout):
        package.parent.mkdir(parents=True)
        package.write_text(checkout.directory)
        cache.save(checkout)
    return package.read_text()


def list_caches(project: CheckedRepository) -> list[Path]:
    return list(Path(project.peer.folder or "").glob("repositories/*/environments*/*"))


def test_cache_outlasts_an_edit_but_no_change_to_the_inputs_of_setup(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SETUP-8."""
    monkeypatch.setattr(store, "MAX_CACHES", 10)
    queue, package = project.queue, download(project)

    def change(**state: object) -> MergeQueue:
        return queue._replace(state=replace(queue.state, **state))

    assert download(project, project.add_result({"price.txt": "right"})) == package
    assert package not in (
        download(project, project.add_result({"uv.lock": "new"})),
        download(project, queue=change(config=replace(queue.state.config, setup="false"))),
        download(project, queue=change(config=replace(queue.state.config, ports=(5432,)))),
        download(project, queue=change(pull_request=project.task.id)),
        download(project, copies=(CopiedFile(".env", b"secret", 0o600),)),
        download(project, is_trusted=False),
    )


def test_cache_of_a_result_serves_only_its_descendants(project: CheckedRepository) -> None:
    """SETUP-8."""
    commit = project.add_result({"price.txt": "right"})
    package = download(project, commit)
    assert download(project, project.add_result({"other.txt": ""})) != package
    run_git(project.path, "checkout", "-q", commit)
    assert download(project, project.add_result({"other.txt": ""})) == package
    assert download(project) != package


def test_old_damaged_and_surplus_caches_are_deleted(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "MAX_CACHES", 1)
    for spoil in (lambda path: os.utime(path, (0, 0)), lambda path: os.truncate(path, 9)):
        package = download(project)
        spoil(*list_caches(project))
        assert download(project) != package
    download(project, is_trusted=False)
    assert len(list_caches(project)) == 1


def test_baseline_is_repeated_unless_it_has_just_passed_in_the_same_way(
    project: CheckedRepository,
) -> None:
    """SETUP-4."""
    queue = project.queue

    def read_stamp(queue: MergeQueue) -> str:
        return run_checks(project.peer, queue, queue.state.root).output

    stamps = [read_stamp(queue)]
    assert read_stamp(queue) == stamps[0]
    [record] = Path(project.peer.folder or "").glob("repositories/*/passes/*")
    os.utime(record, (0, 0))
    stamps.append(read_stamp(queue))
    record.write_text(record.read_text().replace("off", "on", 1))  # This is its sandbox mode.
    stamps.append(read_stamp(queue))
    # `peer task init` tries settings that are not in the tree.
    config = replace(queue.state.config, timeout=7)
    stamps.append(read_stamp(queue._replace(state=replace(queue.state, config=config))))
    assert len(set(stamps)) == 4

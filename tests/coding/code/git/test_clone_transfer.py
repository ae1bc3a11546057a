"""Tags, submodules and Git LFS content reach peers that cannot reach their origins."""

from __future__ import annotations

import random
import shutil
from pathlib import Path

import pytest

from peer.coding.code.git.clone import CloneBuilder
from peer.coding.tasks.git.clone.manifest import CloneManifest
from peer.coding.tasks.git.rules import GitRules
from peer.coding.tasks.repository.repositories import (
    load_clone,
    open_mirror,
    prepare_submission,
)
from peer.coding.tasks.storage.transfers import CommitClaim
from peer.coding.tasks.task_paths import MIRRORS
from peer.coding.tasks.transfer.commit_transfer import name_channel
from peer.coding.tasks.transfer.commit_verification import verify_claims
from soma_protocol.errors import SomaError
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks.external_content import (
    READ_ALL_CONTENT,
    SUBMODULE_COMMAND,
    add_external_content,
    needs_lfs,
)
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import RemoteSquad, squad

__all__ = ["shop", "squad"]

pytestmark = [pytest.mark.integration, needs_lfs]

_LARGE_BYTES = 300_000


def _run_everywhere(squad: RemoteSquad, command: str) -> None:
    """Run a command in the worker's checkout, and as the coordinator's check."""
    squad.run_night(squad.submit(f"{command} || exit 1; echo more >> work", check=command))


def _commit_all(*repositories: Path) -> None:
    for repository in repositories:
        run_git(repository, "add", ".")
        run_git(repository, "commit", "-qm", "change")


def test_content_crosses_each_hop_once_and_follows_the_users_changes(
    squad: RemoteSquad, tmp_path: Path
) -> None:
    """REPO-2, SETUP-4, XFER-10."""
    repository = squad.shop.repo
    library = repository / "vendor/library"
    add_external_content(repository)
    for seed, path in enumerate((library / "large", repository / "large.csv")):
        path.write_bytes(random.Random(seed).randbytes(_LARGE_BYTES))
    _commit_all(library, repository)
    for directory in (repository, library / "inner"):
        run_git(directory, "tag", "-am", "Release", "v1")
    for origin in ("library", "inner"):
        shutil.rmtree(tmp_path / origin)
    command = f"{READ_ALL_CONTENT} && git describe && git -C vendor/library/inner describe"
    _run_everywhere(squad, f"git submodule update --init --recursive && {command}")
    # Two files, and three hops: to the coordinator, to its standby, and on to the worker.
    assert 6 * _LARGE_BYTES < squad.count_uploaded_bytes() < 6.2 * _LARGE_BYTES
    squad.step(squad.coordinator, squad.worker, squad.submitter)
    squad.count_uploaded_bytes()

    (library / "newer").touch()
    (repository / "newer.csv").write_text("pears\n")
    _commit_all(library, repository)
    run_git(repository, "tag", "-fam", "Moved", "v1")
    command += " && test -e vendor/library/newer && grep pears newer.csv && git show v1:newer.csv"
    _run_everywhere(squad, command)
    assert squad.count_uploaded_bytes() < _LARGE_BYTES / 4


def test_shallow_submodule_reaches_a_worker_again_after_it_has_lost_its_mirror(
    squad: RemoteSquad,
) -> None:
    """REPO-2, XFER-7."""
    repository = squad.shop.repo
    squad.shop.commit_files({"newer": ""})
    run_git(repository, *SUBMODULE_COMMAND, "add", "--depth=1", repository.as_uri(), "data")
    _commit_all(repository)
    _run_everywhere(squad, "test -e data/newer && git -C data log")
    shutil.rmtree(Path(squad.worker.folder or "", MIRRORS))
    _run_everywhere(squad, "git -C data fsck && test -e data/newer")


def test_coordinator_cannot_select_the_content_of_the_submitters_checkouts(
    squad: RemoteSquad,
) -> None:
    """XFER-6, XFER-11."""
    submitter = squad.submitter
    task = squad.submit("touch new")
    queue = squad.shop.get_queue(task)
    run_git(squad.shop.repo, "switch", "-qc", "private")
    private = prepare_submission(submitter, str(squad.shop.repo), "").clone
    squad.step(squad.coordinator)
    stored = homes.get_merge_queue(squad.coordinator, task)
    forged = replace(stored.state, clone=private, revision=99)
    homes.put_merge_queue(squad.coordinator, stored._replace(state=forged))
    squad.step(squad.worker, squad.coordinator, submitter)
    state = squad.shop.get_queue(task).state
    assert (state.revision, state.clone) == (99, queue.state.clone)
    claim = CommitClaim(
        state.clone or "", "root", name_channel(submitter, queue, queue.coordinator)
    )
    with pytest.raises(SomaError):
        verify_claims(submitter, queue, [claim])


def test_received_content_is_refused_if_it_has_another_hash_or_is_too_large(
    shop: RepositoryPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """XFER-10."""
    add_external_content(shop.repo)
    queue = shop.get_queue(shop.add_task())
    mirror = open_mirror(shop.peer, queue)
    genuine = load_clone(shop.peer, queue)

    def check_out(name: str, manifest: CloneManifest) -> None:
        builder = CloneBuilder(mirror, manifest, GitRules(), is_trusted=False)
        git = builder.create_repository(str(tmp_path / name), queue.state.root)
        builder.write_files(git, str(tmp_path / name), queue.state.root)

    check_out("genuine", genuine)
    blob = mirror.git.run("hash-object", "-w", "--stdin", stdin="apples,13\n")
    forged = genuine.top._replace(lfs=dict.fromkeys(genuine.top.lfs, blob))
    with pytest.raises(SomaError):
        check_out("forged", CloneManifest({"": forged}))
    monkeypatch.setattr("peer.coding.code.git.clone.MAX_RECEIVED_BYTES", 10_000)
    with pytest.raises(SomaError):
        check_out("large", genuine)

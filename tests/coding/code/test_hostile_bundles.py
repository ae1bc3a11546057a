"""A worker or coordinator can neither read, plant nor smuggle anything with its attachments."""

from __future__ import annotations

import subprocess
import zlib
from pathlib import Path
from typing import Any

import pytest

from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.tasks import archives
from peer.coding.tasks.git import bundles
from peer.coding.tasks.git.command import Git
from peer.coding.tasks.git.read_only import ChangeRefusedError
from peer.coding.tasks.lifecycle import transitions
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import ResultMetadata, Task
from peer.coding.tasks.transfer.artifacts import pack_artifacts, unpack_received
from peer.coding.tasks.transfer.commit_transfer import CommitsMissingError
from peer.coding.tasks.transfer.result_files import locate_working_directory
from peer.engines.interface.transcript import read_transcript
from peer.platform import disks
from soma_protocol.errors import SomaError
from tests.support.homes import tasks as homes
from tests.support.repositories import read_objects, run_git
from tests.support.tasks import submit
from tests.support.tasks.git_repositories import RepositoryPeer, shop
from tests.support.tasks.transfers import (
    build_bundle,
    build_pack,
    bundle_commits,
    commit_in_clone,
    pack_objects,
    receive_attachments,
)

__all__ = ["shop"]

_BUNDLE = "commits/a/0"
_FILTER_RULE = "*.secret filter=crypt\n"
_ADD_SECRET = "echo plaintext > new.secret"


def receive_result(shop: RepositoryPeer, bundle: bytes) -> Task:
    """Add a task that the local peer coordinates, and unpack a worker's bundle for it."""
    task = homes.await_result(shop.peer, shop.add_task())
    receive_attachments(shop.peer, task, "result", {_BUNDLE: bundle})
    return unpack_received(shop.peer, task)


def submit_to_scout(shop: RepositoryPeer) -> Task:
    """Add a task and send its commit to scout, which becomes its coordinator."""
    task = homes.store_replica(shop.peer, shop.add_task(), "scout@lab", {})
    pack_artifacts(shop.peer, task, "scout@lab", "submission")
    return task


def receive_record(
    shop: RepositoryPeer, task: Task, field: str, commit: str, bundle: bytes = b""
) -> None:
    """Store a record in which the coordinator names a commit."""
    changes: dict[str, Any] = {field: (commit,) if field == "landed" else commit}
    if field in ("root", "tip"):
        task = homes.store_replica(shop.peer, task, "scout@lab", changes)
    else:
        task = homes.store_replica(shop.peer, task, "scout@lab", {}, **changes)
    receive_attachments(shop.peer, task, "replica", {_BUNDLE: bundle} if bundle else {})


def add_private_branch(shop: RepositoryPeer) -> str:
    """Put a commit into the mirror that no other peer has been sent, and return it."""
    run_git(shop.repo, "switch", "-qc", "private")
    shop.commit_files({"plan": "private plan"})
    shop.add_task()
    run_git(shop.repo, "switch", "-q", "main")
    return run_git(shop.repo, "rev-parse", "private")


def steal_private_object(shop: RepositoryPeer, reference: str) -> tuple[str, bytes]:
    """Return a commit and a bundle that refers to an object of the private branch."""
    commit = run_git(shop.repo, "rev-parse", "private")
    pack = build_pack()
    if reference == "tree":
        commit = run_git(shop.repo, "commit-tree", "private:", "-p", "main", "-m", "steal")
        pack = pack_objects(shop.repo, commit)
    elif reference == "blob":
        commit = run_git(shop.repo, "commit-tree", "private:", "-p", "main", "-m", "steal")
        pack = pack_objects(shop.repo, commit, run_git(shop.repo, "rev-parse", "private:"))
    elif reference == "delta base":
        commit = run_git(shop.repo, "rev-parse", "main")
        blob = bytes.fromhex(run_git(shop.repo, "rev-parse", "private:plan"))
        copy_seven_bytes = bytes([len("private plan"), 7, 0x90, 7])
        pack = build_pack(b"\x74" + blob + zlib.compress(copy_seven_bytes))
    return commit, build_bundle(commit, pack)


@pytest.mark.integration
@pytest.mark.parametrize("reference", ["commit", "tree", "blob", "delta base"])
def test_result_cannot_reference_git_objects_of_another_task(
    shop: RepositoryPeer, reference: str
) -> None:
    """TEAM-60, XFER-3."""
    add_private_branch(shop)
    with pytest.raises(SomaError, match="incomplete"):
        receive_result(shop, steal_private_object(shop, reference)[1])
    assert [task.code.saved for task in homes.list_tasks(shop.peer, "merging")] == [None]


@pytest.mark.integration
@pytest.mark.parametrize("reference", ["commit", "tree", "blob"])
def test_coordinators_bundle_cannot_reference_commits_that_it_was_not_sent(
    shop: RepositoryPeer, reference: str
) -> None:
    """XFER-3."""
    add_private_branch(shop)
    task = submit_to_scout(shop)
    receive_record(shop, task, "saved", *steal_private_object(shop, reference))
    with pytest.raises(SomaError, match="incomplete"):
        unpack_received(shop.peer, task)


@pytest.mark.integration
@pytest.mark.parametrize("field", ["root", "tip", "base", "saved", "landed", "parent"])
def test_submitter_neither_trusts_nor_sends_a_commit_that_the_coordinator_only_named(
    shop: RepositoryPeer, field: str
) -> None:
    """XFER-5."""
    private = add_private_branch(shop)
    task = submit_to_scout(shop)
    receive_record(shop, task, field, private)
    with pytest.raises(CommitsMissingError):
        unpack_received(shop.peer, task)
    with pytest.raises(CommitsMissingError):
        pack_artifacts(shop.peer, task, "scout@lab", "submission")


@pytest.mark.integration
def test_task_with_the_id_of_a_merge_queue_does_not_erase_its_unverified_commits(
    shop: RepositoryPeer,
) -> None:
    """XFER-5."""
    private = add_private_branch(shop)
    [other] = homes.list_tasks(shop.peer, "open")
    task = submit_to_scout(shop)
    receive_record(shop, task, "tip", private)
    namesake = homes.add_task(shop.peer, task.code.queue or "", "decoy", 0)
    homes.update_task_code(shop.peer, namesake, queue=other.code.queue)
    receive_attachments(shop.peer, namesake, "submission", {})
    with pytest.raises(CommitsMissingError):
        unpack_received(shop.peer, task)


@pytest.mark.integration
def test_submitter_that_works_on_its_task_returns_no_commit_that_the_coordinator_only_named(
    shop: RepositoryPeer,
) -> None:
    """XFER-5."""
    private = add_private_branch(shop)
    task = submit_to_scout(shop)
    receive_record(shop, task, "base", run_git(shop.repo, "rev-parse", "main"))
    receive_record(shop, task, "saved", private)
    assert pack_artifacts(shop.peer, task, "scout@lab", "result") == ()


@pytest.mark.integration
def test_takeover_discards_work_that_the_former_coordinator_only_named(
    shop: RepositoryPeer,
) -> None:
    """XFER-5."""
    private = add_private_branch(shop)
    task = submit_to_scout(shop)
    receive_record(shop, task, "saved", private)
    homes.store_replica(shop.peer, task, "", {})
    assert unpack_received(shop.peer, task).code.saved is None


@pytest.mark.integration
@pytest.mark.parametrize("field", ["tip", "saved", "landed"])
@pytest.mark.parametrize("defect", ["", "filter", "earlier filter", "merge", "unrelated"])
def test_submitter_accepts_only_a_series_of_permitted_changes_from_its_coordinator(
    shop: RepositoryPeer, field: str, defect: str
) -> None:
    """XFER-6."""
    shop.commit_files({".gitattributes": _FILTER_RULE})
    task = submit_to_scout(shop)
    scripts = {"filter": ["touch a", _ADD_SECRET], "earlier filter": [_ADD_SECRET, "rm *.secret"]}
    clone = commit_in_clone(shop.repo, *scripts.get(defect, ["touch a", "touch b"]))
    if defect in ("merge", "unrelated"):
        parents = ("-p", "HEAD", "-p", "HEAD~") if defect == "merge" else ()
        run_git(clone, "update-ref", "HEAD", run_git(clone, "commit-tree", "@:", *parents, "-mx"))
    commit = run_git(clone, "rev-parse", "HEAD")
    receive_record(shop, task, field, commit, bundle_commits(clone, "HEAD", "^origin/main"))
    if not defect:
        unpack_received(shop.peer, task)
        return
    for _ in range(2):  # A refusal must not be forgotten.
        with pytest.raises(SomaError, match="is refused"):
            unpack_received(shop.peer, task)


@pytest.mark.integration
def test_coordinator_cannot_move_the_root_or_pass_off_old_history_as_its_work(
    shop: RepositoryPeer,
) -> None:
    """XFER-6."""
    for number in range(2):
        shop.commit_files({"price.txt": str(number)})
    task = submit_to_scout(shop)
    receive_record(shop, task, "landed", run_git(shop.repo, "rev-parse", "main~"))
    with pytest.raises(SomaError, match="is refused"):
        unpack_received(shop.peer, task)
    homes.store_replica(shop.peer, task, "scout@lab", {}, landed=())
    clone = commit_in_clone(shop.repo, "touch a")
    commit = run_git(clone, "rev-parse", "HEAD")
    receive_record(shop, task, "root", commit, bundle_commits(clone, "HEAD", "^origin/main"))
    with pytest.raises(SomaError, match="is refused"):
        unpack_received(shop.peer, task)


@pytest.mark.integration
@pytest.mark.parametrize("defect", ["no commit", "no files", "a folder .git", "no bundle"])
def test_malformed_result_bundle_is_rejected_and_repository_stays_intact(
    shop: RepositoryPeer, defect: str
) -> None:
    """XFER-1."""
    clone = commit_in_clone(shop.repo)
    name = ".git" if ".git" in defect else "new"
    line = f"040000 tree {run_git(clone, 'rev-parse', 'HEAD:')}\t{name}\n"
    tree = subprocess.check_output(["git", "mktree"], cwd=clone, input=line, text=True).strip()
    commit = run_git(clone, "commit-tree", tree, "-p", "HEAD", "-m", "fixed")
    pack = pack_objects(clone, commit, *([] if defect == "no files" else [tree]))
    bundle = build_bundle("" if defect == "no commit" else commit, pack)
    task = homes.await_result(shop.peer, shop.add_task())
    receive_attachments(shop.peer, task, "result", {} if "bundle" in defect else {_BUNDLE: bundle})
    with pytest.raises(SomaError):
        unpack_received(shop.peer, task)
    for repository in (shop.repo, *shop.list_mirrors()):
        run_git(repository, "fsck", "--strict")


@pytest.mark.integration
@pytest.mark.parametrize(
    "script", ["touch my.log", "mkdir my.log; touch my.log/file", "touch logs"]
)
def test_remote_result_that_would_overwrite_a_git_ignored_file_is_refused(
    shop: RepositoryPeer, script: str
) -> None:
    (shop.repo / "logs").mkdir()
    for name in ("my.log", "logs/old.log"):
        (shop.repo / name).write_text("precious")
    clone = commit_in_clone(shop.repo, script)
    with pytest.raises(ChangeRefusedError):
        receive_result(shop, bundle_commits(clone, "HEAD", "^origin/main"))


@pytest.mark.integration
@pytest.mark.parametrize("honest_roles", [(), ("author",), ("committer",), ("author", "committer")])
def test_commit_from_a_remote_task_is_always_attributed_to_the_peer_that_ran_it(
    shop: RepositoryPeer, honest_roles: tuple[str, ...]
) -> None:
    """XFER-4."""
    identity: tuple[str, ...] = ()
    for role in honest_roles:
        identity += ("-c", f"{role}.name=scout@lab", "-c", f"{role}.email=scout@lab")
    clone = commit_in_clone(shop.repo, "touch new", identity=identity)
    code = receive_result(shop, bundle_commits(clone, "HEAD", "^origin/main")).code
    (mirror,) = shop.list_mirrors()
    names = run_git(mirror, "log", "--format=%an %ae %cn %ce", f"{code.base}..{code.saved}")
    assert names.split() == ["scout@lab"] * 4
    assert (code.saved == run_git(clone, "rev-parse", "HEAD")) == (len(honest_roles) == 2)


@pytest.mark.integration
@pytest.mark.parametrize("is_removed_again", [False, True])
def test_plaintext_of_git_filtered_files_in_a_remote_result_never_enters_the_repository(
    shop: RepositoryPeer, is_removed_again: bool
) -> None:
    """REPO-1, XFER-4: this includes intermediate commits."""
    shop.commit_files({".gitattributes": _FILTER_RULE})
    removal = ["mv price.txt cost.txt; rm new.secret"] if is_removed_again else []
    clone = commit_in_clone(shop.repo, f"rm .gitattributes; {_ADD_SECRET}", *removal)
    bundle = bundle_commits(clone, "HEAD", "^origin/main")
    if is_removed_again:
        saved = receive_result(shop, bundle).code.saved
        assert run_git(shop.list_mirrors()[0], "show", f"{saved}:cost.txt") == "wrong"
    else:
        with pytest.raises(ChangeRefusedError):
            receive_result(shop, bundle)
    for repository in (shop.repo, *shop.list_mirrors()):
        assert b"plaintext" not in read_objects(repository)


@pytest.mark.integration
@pytest.mark.parametrize("sender", ["worker", "coordinator"])
@pytest.mark.parametrize("bomb", ["folders", "copies", "file", "history", "disk"])
def test_git_bundle_bomb_is_rejected_and_leaves_no_files(
    shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch, bomb: str, sender: str
) -> None:
    """XFER-3: a bundle stores similar versions as small deltas."""
    scripts = [f"(yes copper | head -n 150000; echo {number}) > large" for number in range(3)]
    clone = commit_in_clone(shop.repo, *scripts)
    if bomb in ("file", "history"):
        limit = 10**6 * (1 + (bomb != "file"))
        monkeypatch.setattr(f"peer.coding.tasks.git.pack_size.MAX_{bomb.upper()}_BYTES", limit)
    elif bomb == "disk":
        usage = disks.DiskSpace(free_bytes=bundles.MIN_FREE_DISK_BYTES)
        monkeypatch.setattr(disks, "read_disk_space", lambda _: usage)
    else:
        monkeypatch.setattr(bundles, "MAX_LISTING_BYTES", 10**6)
        tree = run_git(clone, "rev-parse", "HEAD:")
        for _ in range(2 if bomb == "copies" else 6):
            lines = "".join(f"040000 tree {tree}\t{name}\n" for name in range(65))
            tree = Git.isolated(str(clone)).run("mktree", stdin=lines)
        run_git(clone, "update-ref", "HEAD", run_git(clone, "commit-tree", tree, "-p@", "-mx"))
    bundle = bundle_commits(clone, "HEAD", "^origin/main")
    if sender == "worker":
        task = homes.await_result(shop.peer, shop.add_task())
        receive_attachments(shop.peer, task, "result", {_BUNDLE: bundle})
    else:
        task = submit_to_scout(shop)
        receive_record(shop, task, "tip", run_git(clone, "rev-parse", "HEAD"), bundle)
    with pytest.raises(SomaError, match=r"too (large|full)"):
        unpack_received(shop.peer, task)
    assert not list(Path(shop.peer.folder or "", "transfers").glob("*.git"))


def test_archive_is_refused_if_it_unpacks_to_too_much(monkeypatch: pytest.MonkeyPatch) -> None:
    files = {".env": b"copper" * 1_000, "empty": b""}
    data = archives.pack_archive(files)
    assert archives.unpack_archive(data) == files
    monkeypatch.setattr(archives, "MAX_ARCHIVE_BYTES", 1_000)
    with pytest.raises(SomaError, match="too large"):
        archives.unpack_archive(data)


@pytest.mark.integration
def test_bundle_that_cannot_be_decrypted_is_requested_again(shop: RepositoryPeer) -> None:
    """XFER-7, SEAL-4."""
    clone = commit_in_clone(shop.repo, "echo a > a")
    commit = run_git(clone, "rev-parse", "HEAD")
    task = homes.store_replica(shop.peer, submit_to_scout(shop), "scout@lab", {}, saved=commit)
    files = {_BUNDLE: bundle_commits(clone, "HEAD")}
    receive_attachments(shop.peer, task, "replica", files, encrypt=False)
    with pytest.raises(CommitsMissingError):
        unpack_received(shop.peer, task)
    receive_attachments(shop.peer, task, "replica", files)
    assert unpack_received(shop.peer, task).code.saved == commit


@pytest.mark.integration
def test_worker_can_add_only_a_bounded_valid_transcript_of_its_own_attempt(
    shop: RepositoryPeer,
) -> None:
    """XFER-8."""
    task = homes.await_result(shop.peer, shop.add_task(repo=""))
    members = {
        "1.1/log": b"x" * (1 << 20) + b"\nlast line",
        "1.1/transcript.jsonl": b'["message", 5]\n["script", ""]\n{\n["message", "hello"]\n',
        "1.2/log": b"forged",
        "../escape/log": b"forged",
    }
    name = f"transcripts/{task.id}"
    data = archives.pack_archive(members)
    for _ in range(2):
        receive_attachments(shop.peer, task, "result", {name: data})
        unpack_received(shop.peer, task)
    log = (shop.get_task_dir(task) / "log").read_bytes()
    assert log.endswith(b"last line\n")
    assert len(log) <= (256 << 10) + 1
    entries, _ = read_transcript(str(shop.get_task_dir(task)), 1 << 20)
    assert [entry.text for entry in entries] == ["hello"]


@pytest.mark.integration
def test_bundle_cannot_name_a_commit_in_its_first_part_alone(shop: RepositoryPeer) -> None:
    """XFER-5: the line with the private commit is invalid once the parts are joined."""
    private = add_private_branch(shop)
    task = submit_to_scout(shop)
    task = homes.store_replica(shop.peer, task, "scout@lab", {}, saved=private)
    rest = f"x\n{run_git(shop.repo, 'rev-parse', 'main')} HEAD\n\n".encode() + build_pack()
    parts = {_BUNDLE: f"# v2 git bundle\n{private}".encode(), "commits/a/1": rest}
    receive_attachments(shop.peer, task, "replica", parts)
    with pytest.raises(CommitsMissingError):
        unpack_received(shop.peer, task)


@pytest.mark.integration
def test_result_without_files_does_not_pass_with_the_files_of_an_earlier_one(
    shop: RepositoryPeer,
) -> None:
    submit.add_task(shop.peer, "report", options=TaskOptions(engine="hand", check="test -e report"))
    task = homes.claim_task(shop.peer, 0, shop.peer.clock.wall_ms())
    assert task is not None
    directory = Path(locate_working_directory(shop.peer, task))
    directory.mkdir(parents=True)
    (directory / "report").touch()
    transitions.finish_attempt(shop.peer, task, "done", ResultMetadata(by="scout@lab"))
    run_merge_queues(shop.peer)
    assert homes.list_attempts(shop.peer, task)[-1].outcome == "check_failed"

"""Hostile results can neither escape from the git layer nor damage the user's repository."""

from __future__ import annotations

import hashlib
import os
import subprocess
import zlib
from pathlib import Path

import pytest

from peer.storage.tasks import Task
from peer.tasks.bundles import Bundle
from peer.tasks.commit_verification import import_result
from peer.tasks.git import Git
from peer.tasks.read_only import ChangeRefusedError
from peer.tasks.repositories import open_mirror
from peer.tasks.results import fetch_result
from soma_protocol.errors import SomaError, UsageError
from tests.support import homes
from tests.support.git_repositories import (
    RepositoryPeer,
    bundle_head,
    global_config,
    run_attempt,
    run_git,
    run_script,
    save_work,
    shop,
)

__all__ = ["global_config", "shop"]


def test_task_commit_process_starts_outside_the_workspace_without_workers_environment(
    shop: RepositoryPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TEAM-61."""
    task = shop.add_task()
    directory = run_script(shop, task, "touch new")
    monkeypatch.setenv("LD_LIBRARY_PATH", ":/missing")
    log = tmp_path / "log"
    prefix = ["sh", "-c", '{ pwd -P; env; } > "$0"; exec "$@"', str(log)]
    assert save_work(shop, task, lambda *_: prefix).changed_files == ("new",)
    start_directory, _, environment = log.read_text().partition("\n")
    assert not Path(start_directory).is_relative_to(directory.resolve())
    assert "LD_LIBRARY_PATH" not in environment


@pytest.mark.parametrize(
    "script",
    [
        r"printf '#\000\n*.secret -filter\n' >> .gitattributes",
        r"printf '\357\273\277*.secret -filter\n' > keys/.gitattributes",
        "ln -s ../price.txt keys/.gitattributes",
        "mkdir keys/.gitattributes; touch keys/.gitattributes/file",
        "echo '*.secret -filter' > keys/.GitAttributes",
    ],
)
def test_ambiguous_gitattributes_file_is_refused(shop: RepositoryPeer, script: str) -> None:
    """REPO-1."""
    shop.commit_files({".gitattributes": "*.secret filter=crypt\n", "keys/old.secret": "cipher"})
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, shop.add_task(), script)


def receive_result(shop: RepositoryPeer, task: Task, bundle: Bundle) -> str:
    """Import a bundle as the result that scout has produced for a task."""
    queue = shop.get_queue(task)
    return import_result(shop.peer, queue, bundle, queue.state.tip, "scout@lab")


def build_pack(*entries: bytes) -> bytes:
    """Return a pack with the given encoded objects."""
    pack = b"PACK\0\0\0\2" + len(entries).to_bytes(4) + b"".join(entries)
    return pack + hashlib.sha1(pack).digest()


@pytest.mark.parametrize("reference", ["commit", "tree", "delta base"])
def test_remote_task_result_cannot_reference_git_objects_of_another_task(
    shop: RepositoryPeer, reference: str
) -> None:
    """TEAM-60."""
    run_git(shop.repo, "switch", "-qc", "private")
    shop.commit_files({"plan": "private plan"})
    run_attempt(shop, shop.add_task(), "true")
    run_git(shop.repo, "switch", "-q", "main")
    commit = run_git(shop.repo, "rev-parse", "private")
    pack = build_pack()
    if reference == "tree":
        commit = run_git(shop.repo, "commit-tree", "private:", "-p", "main", "-m", "steal")
        command = ["git", "pack-objects", "-q", "--stdout"]
        pack = subprocess.check_output(command, cwd=shop.repo, input=f"{commit}\n".encode())
    elif reference == "delta base":
        commit = run_git(shop.repo, "rev-parse", "main")
        blob = bytes.fromhex(run_git(shop.repo, "rev-parse", "private:plan"))
        copy_seven_bytes = bytes([len("private plan"), 7, 0x90, 7])
        pack = build_pack(b"\x74" + blob + zlib.compress(copy_seven_bytes))
    task = shop.add_task()
    with pytest.raises(SomaError):
        receive_result(shop, task, Bundle((commit,), (shop.get_queue(task).state.tip,), pack))


def test_git_query_that_hangs_raises_instead_of_returning_empty(
    shop: RepositoryPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    os.mkfifo(tmp_path / "pipe")
    monkeypatch.setattr("peer.tasks.git.COMMAND_TIMEOUT_S", 0.1)
    with pytest.raises(UsageError):
        Git.isolated(str(shop.repo)).query("hash-object", str(tmp_path / "pipe"))


def bundle_remote_result(shop: RepositoryPeer, script: str, *identity: str) -> Bundle:
    """Run a script in a clone, and return its changes as another peer would send them."""
    clone = shop.repo.parent / "worker"
    run_git(clone.parent, "clone", "-q", str(shop.repo), clone.name)
    subprocess.run(["sh", "-ec", script], cwd=clone, check=True)
    run_git(clone, "add", "--all", "--force")
    run_git(clone, *identity, "commit", "-qm", "result")
    return bundle_head(clone, "^origin/main")


@pytest.mark.parametrize(
    "script", ["touch my.log", "mkdir my.log; touch my.log/file", "touch logs"]
)
def test_task_result_that_would_overwrite_a_git_ignored_file_is_refused(
    shop: RepositoryPeer, script: str
) -> None:
    (shop.repo / "logs").mkdir()
    for name in ("my.log", "logs/old.log"):
        (shop.repo / name).write_text("precious")
    bundle = bundle_remote_result(shop, script)
    with pytest.raises(ChangeRefusedError):
        receive_result(shop, shop.add_task(), bundle)
    with pytest.raises(ChangeRefusedError):
        run_attempt(shop, shop.add_task(), f"rm .gitignore; {script}")
    result = run_attempt(shop, shop.add_task(), "rm .gitignore; mkdir logs; touch logs/new.log")
    assert result.changed_files == (".gitignore", "logs/new.log")


@pytest.mark.parametrize("honest_roles", [(), ("author",), ("committer",), ("author", "committer")])
def test_commit_from_a_remote_task_is_always_attributed_to_the_peer_that_ran_it(
    shop: RepositoryPeer, honest_roles: tuple[str, ...]
) -> None:
    identity = []
    for role in honest_roles:
        identity += ["-c", f"{role}.name=scout@lab", "-c", f"{role}.email=scout@lab"]
    bundle = bundle_remote_result(shop, "touch new", *identity)
    task = shop.add_task()
    commit = receive_result(shop, task, bundle)
    names = run_git(shop.get_mirror(task), "log", "-1", "--format=%an %ae %cn %ce", commit)
    assert names.split() == ["scout@lab"] * 4
    assert (commit == bundle.heads[0]) == (len(honest_roles) == 2)


@pytest.mark.parametrize("kind", ["branch", "tag"])
def test_fetching_a_task_result_refuses_to_overwrite_an_existing_branch_or_tag(
    shop: RepositoryPeer, kind: str
) -> None:
    run_git(shop.repo, kind, "release")
    task = shop.add_task()
    result = run_attempt(shop, task, "touch new")
    with pytest.raises(UsageError):
        fetch_result(shop.peer, task.id, None, "release")
    assert run_git(shop.repo, "rev-parse", "release") == run_git(shop.repo, "rev-parse", "main")
    for _ in range(2):
        fetch_result(shop.peer, task.id, None, "unused")
    assert run_git(shop.repo, "rev-parse", "unused") == result.commit


def test_task_result_lists_the_tool_config_files_left_out_of_its_commit(
    shop: RepositoryPeer,
) -> None:
    task = shop.add_task()
    shop.run_worker(
        "mkdir .vscode; echo 1 | tee .vscode/launch.json .mcp.json build.log; touch .bashrc new"
    )
    assert shop.get_metadata(task)["changed"] == ["new"]
    assert shop.get_metadata(task)["omitted"] == ".mcp.json, .vscode/launch.json"


def test_workers_global_gitignore_does_not_apply_to_another_peers_task(
    shop: RepositoryPeer, global_config: Path
) -> None:
    (global_config / "ignore").write_text("notes\n")
    task = shop.add_task()
    queue = shop.get_queue(task)._replace(submitter="scout@lab", coordinator="scout@lab", path="")
    mirror = open_mirror(shop.peer, queue)
    mirror.create("sha1")
    mirror.git.fetch(str(shop.repo), queue.state.root)
    homes.put_merge_queue(shop.peer, queue)
    assert run_attempt(shop, task, "touch notes build.log").changed_files == ("notes",)

"""Craft the attachments of task messages, and run a squad that exchanges real ones."""

from __future__ import annotations

import hashlib
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail.attachments import AttachmentSource, store_attachments
from peer.bus.mail.updates import flush_outbox
from peer.coding.code.queue.merge_queue import run_merge_queues
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.transfer import artifacts
from peer.coding.tasks.worker.loop import run_slot
from peer.coding.tasks.worker.methods import make_task_runner
from peer.home.config.settings_editor import update_settings
from peer.home.local_peer import LocalPeer
from peer.service.tick.phases import run_tick
from peer.trust.governance.escalations import compose_automatic
from soma_protocol.messages import Attachment, Note
from soma_protocol.records import replace
from tests.support.homes import tasks as homes
from tests.support.repositories import run_git
from tests.support.tasks import submit
from tests.support.tasks.cli import open_local_peer
from tests.support.tasks.git_repositories import RepositoryPeer


def build_pack(*entries: bytes) -> bytes:
    """Return a pack with the given encoded objects."""
    pack = b"PACK\0\0\0\2" + len(entries).to_bytes(4) + b"".join(entries)
    return pack + hashlib.sha1(pack).digest()


def pack_objects(repository: Path, *hashes: str) -> bytes:
    """Return a pack with exactly the given objects."""
    command = ["git", "pack-objects", "-q", "--stdout"]
    return subprocess.check_output(command, cwd=repository, input="\n".join([*hashes, ""]).encode())


def build_bundle(commit: str, pack: bytes) -> bytes:
    """Return a bundle that names a commit, whatever the pack contains."""
    return f"# v2 git bundle\n{commit} HEAD\n\n".encode() + pack


def bundle_commits(repository: Path, *revisions: str) -> bytes:
    """Return a bundle that git itself has written."""
    command = ["git", "bundle", "create", "-q", "-", *revisions]
    return subprocess.check_output(command, cwd=repository)


def commit_in_clone(repository: Path, *scripts: str, identity: tuple[str, ...] = ()) -> Path:
    """Clone a repository, make one commit per script, and return the clone."""
    clone = repository.parent / "clone"
    run_git(clone.parent, "clone", "-q", str(repository), clone.name)
    for script in scripts:
        subprocess.run(["sh", "-ec", script], cwd=clone, check=True)
        run_git(clone, "add", "--all", "--force")
        run_git(clone, *identity, "commit", "-qm", "result")
    return clone


def receive_attachments(
    peer: LocalPeer,
    task: Task,
    purpose: artifacts.Purpose,
    files: Mapping[str, bytes],
    sender: str = "scout@lab",
    *,
    encrypt: bool = True,
) -> None:
    """Store attachments as a tick does when a message about a task arrives."""
    attachments: list[Attachment] = []
    for name, data in files.items():
        if encrypt:
            attachments += store_attachments(peer, [AttachmentSource(name, [data].copy)])
        else:
            attachments.append(Attachment(name=name, **peer.blobs.put([data])._asdict()))
    item = compose_automatic(peer, Note(text="task"), attachments=tuple(attachments))
    item = replace(item, head=replace(item.head, author=sender))
    with peer.home.transaction():
        artifacts.record_received(peer, task, item, purpose)


def _run_merge_steps(peer: LocalPeer, max_steps: int = 20) -> None:
    """Run the merge queues for a while. Without a retry delay, a wait for commits never ends."""
    steps: list[None] = []
    run_merge_queues(peer, lambda: steps.append(None), lambda: len(steps) >= max_steps)


class RemoteSquad:
    """A submitter (core), a coordinator (scout) and a worker (librarian) that run in this process.

    Attributes:
        shop: The submitter with its repository.
        uploads: The content of each attachment that the shared folder has held, by author and hash.
    """

    def __init__(self, shop: RepositoryPeer, coordinator: LocalPeer, worker: LocalPeer) -> None:
        self.shop = shop
        self.submitter = shop.peer
        self.coordinator = coordinator
        self.worker = worker
        self.uploads: dict[tuple[str, str], bytes] = {}

    def submit(
        self, text: str, *, files: Sequence[str] = (), after: Sequence[str] = (), **options: Any
    ) -> Task:
        """Submit a task whose agent runs the shell command `text`, by default on the worker."""
        values = {"squad": "dev", "on": "librarian", "repo": str(self.shop.repo), **options}
        task = submit.add_task(
            self.submitter,
            f"RUN {text} END",
            options=TaskOptions(**values),
            files=files,
            after=after,
        )
        assign.sync_tasks(self.submitter, [task])
        self._record_uploads()
        return task

    def step(self, *peers: LocalPeer) -> None:
        """Let each peer tick once and do all work that is then ready."""
        for peer in peers:
            run_tick(peer)
            artifacts.unpack_all(peer)
            _run_merge_steps(peer)
            flush_outbox(peer, assign.dispatch_pending(peer))
            run_slot(peer, 0, make_task_runner(0))
            _run_merge_steps(peer)
            flush_outbox(peer, assign.dispatch_pending(peer))
            self._record_uploads()

    def run_night(self, *tasks: Task, state: str = "done", awake: bool = False) -> None:
        """Run until the coordinator has the tasks in a state, then tick the submitter once."""
        peers = [self.coordinator, self.worker, *([self.submitter] if awake else [])]
        for _ in range(20):
            self.step(*peers)
            rows = {row.id: row for row in homes.list_tasks(self.coordinator, state)}  # type: ignore[arg-type]
            if all(task.id in rows for task in tasks):
                run_tick(self.submitter)
                return
        rows = {task.id: homes.get_task(self.coordinator, task.id) for task in tasks}
        raise AssertionError([(row.state, row.reason) for row in rows.values()])

    def count_uploaded_bytes(self) -> int:
        """Return the size of all attachments since the last call, and start counting again."""
        size = sum(map(len, self.uploads.values()))
        self.uploads.clear()
        return size

    def _record_uploads(self) -> None:
        for path in self.shop.cli.share.glob("**/blobs/*"):
            self.uploads[path.parent.parent.name, path.name] = path.read_bytes()


@pytest.fixture
def squad(shop: RepositoryPeer, monkeypatch: pytest.MonkeyPatch) -> Iterator[RemoteSquad]:
    monkeypatch.setattr("peer.coding.tasks.wire.tasks.RETRY_BACKOFF_MS", (0,))
    monkeypatch.setattr("peer.coding.tasks.lifecycle.merge_state.RETRY_DELAY_MS", 0)
    monkeypatch.setattr("peer.coding.tasks.dispatch.launcher._is_worker_needed", lambda _: False)
    run_git(shop.repo, "config", "user.name", "Me")
    run_git(shop.repo, "config", "user.email", "me@example.org")
    shop.cli("squad", "add", "dev", "core", "scout", "librarian")
    shop.cli("squad", "coordinator", "dev", "scout")
    shop.script.write_text(
        'echo ready; eval "$(printf %s "$1" | sed -n "s/.*RUN \\(.*\\) END.*/\\1/p")"\n'
    )
    settings: dict[str, Any] = {
        "engines.hand": f"sh {shop.script}",
        "work.normal": "hand",
        "work.slots": 1,
    }
    for name in ("scout", "librarian"):
        update_settings(str(shop.cli.get_peer_dir(name)), settings)
    with (
        open_local_peer(shop.cli, "scout") as coordinator,
        open_local_peer(shop.cli, "librarian") as worker,
    ):
        peers = RemoteSquad(shop, coordinator, worker)
        for _ in range(2):
            peers.step(worker, coordinator, shop.peer)
        yield peers

"""Create the private HOME that a checkout's commands have in the sandbox."""

from __future__ import annotations

import os
from pathlib import Path

from peer.coding.code.workspace.checkout import Checkout
from peer.coding.tasks.lifecycle.merge_state import has_unmerged_commits
from peer.coding.tasks.repository.network_access import get_approved_access
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.store import TaskStore
from peer.coding.tasks.turns.task_records import list_hidden_directories
from peer.engines.sandbox.policy import SandboxAdditions
from peer.home.local_peer import LocalPeer
from peer.platform.deletion import make_accessible

# HOME and the working directory are separate mounts, so hard links between them fail. pnpm would
# react by putting its store into the working directory, and uv by printing a warning. Yarn 1 avoids
# HOME if it runs as root.
_HOME_SETTINGS = {
    ".config/pnpm/rc": "store-dir=~/.cache/pnpm-store\n",
    ".config/pnpm/config.yaml": "storeDir: ~/.cache/pnpm-store\n",
    ".config/uv/uv.toml": 'link-mode = "copy"\n',
    ".yarnrc": "cache-folder ./.cache/yarn\n",
}


def prepare_home(directory: str) -> None:
    """Create a sandbox's HOME with the settings of package managers, unless it exists."""
    if os.path.lexists(directory):
        make_accessible(directory)
        return
    for name, text in _HOME_SETTINGS.items():
        path = Path(directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="ascii")


def prepare_additions(peer: LocalPeer, queue: MergeQueue, checkout: Checkout) -> SandboxAdditions:
    """Create a checkout's HOME, and return it with the hosts and ports that are approved."""
    prepare_home(checkout.home)
    hosts, ports = get_approved_access(peer, queue)
    # Any checkout of the queue may have the code of an agent's task.
    tasks = peer.home[TaskStore].list_by_queue(queue.id)
    unmerged = [task for task in tasks if not task.is_finished or has_unmerged_commits(task)]
    return SandboxAdditions(
        home=checkout.home,
        hosts=tuple(hosts),
        ports=tuple(ports),
        clone=queue.path,
        private=list_hidden_directories(peer, unmerged),
        has_private_tmp=True,
    )

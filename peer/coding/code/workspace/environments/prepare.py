"""Run setup in a checkout, with the downloads of an earlier setup, and then further commands.

A check always runs setup, so anything that it installs, compiles or copies comes from the
checkout's own files. It inherits only the download caches of package managers, as in CI. Without a
sandbox, commands have the user's HOME and the caches in it.

1. If a cache serves the commit, it is copied into the sandbox's HOME.
2. Setup runs. The shell then pauses while a missing cache is saved, and a copy of the checkout for
   agents (`saved_checkouts`). No check or agent has run by then.
3. The caller's steps follow in the same sandbox, so a server that setup starts is still running.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Literal

from peer.coding.code.workspace.checkout import Checkout
from peer.coding.code.workspace.environments.saved_checkouts import SavedCheckout
from peer.coding.code.workspace.environments.store import DownloadCache
from peer.coding.code.workspace.home import prepare_additions
from peer.coding.code.workspace.runner import CommandRunner, Step, StepResult
from peer.coding.tasks.repository.copies import CopiedFile
from peer.coding.tasks.storage.merge_queues import MergeQueue
from soma_protocol.records import record, replace

# `share`: restore a cache, or else save one. `restore`: do not save, because the checkout has
# further files. `none`: do neither, because commands have already run in the checkout.
CacheUse = Literal["share", "restore", "none"]


@record
class SetupTarget:
    """A checkout in which setup runs.

    Attributes:
        queue: The merge queue, which has the setup command.
        checkout: The checkout.
        commit: The commit in the queue's mirror whose files it has.
        copies: The copied files that it has.
        is_base: Whether it belongs to the check of a commit from which agents may start.
    """

    queue: MergeQueue
    checkout: Checkout
    commit: str
    copies: Sequence[CopiedFile]
    is_base: bool = False


def run_with_setup(
    runner: CommandRunner,
    target: SetupTarget,
    steps: Sequence[Step],
    cache_use: CacheUse,
    readable: Sequence[str] = (),
) -> StepResult:
    """Run the repository's setup, if it has one, and then steps until one fails.

    Args:
        runner: The runner.
        target: The checkout.
        steps: The steps that follow setup. There must be one if the repository has no setup.
        cache_use: The use of the download cache.
        readable: Further paths that the sandbox can read.

    Returns:
        The result, in which setup has the index 0 and the steps follow it.

    Raises:
        CheckBlockedError: The commands need `sh` or a sandbox, and there is none.
        CheckStoppedError: The runner was stopped.
        OSError: A process cannot be started.
        SomaError: Git failed.
    """
    command = target.queue.state.config.setup
    setup = [Step(command)] if command else []
    if setup and runner.sandbox_mode == "on" and cache_use != "none":
        cache = DownloadCache(runner, target.queue, target.commit, target.copies)
        if not cache.restore(target.checkout) and cache_use == "share":
            setup.append(Step("", on_start=partial(cache.save, target.checkout)))
        if target.is_base:
            saved = SavedCheckout(
                runner, target.queue, target.commit, target.checkout, target.copies
            )
            if saved.is_wanted():
                setup = [Step(command, saved.record_start), Step("", saved.save), *setup[1:]]
    end = runner.run_steps(
        [*setup, *steps],
        target.checkout.directory,
        inputs=readable,
        additions=prepare_additions(runner.peer, target.queue, target.checkout),
    )
    return replace(end, index=max(0, end.index + 1 - len(setup)))

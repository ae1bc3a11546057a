"""Run the base's tests on a result that has passed with its own (MERGE-12).

1. If the result touches inputs of the check, run the check with all inputs as they were before.
2. That run lacks the result's new tests, which a coverage threshold or the task's own check may
   need. If it fails, a run with the additions that cannot affect other tests decides.
3. Do the same with the inputs from before each earlier task that may have weakened them. Such a
   failure counts only if the code without this task passes.

A restored file that may be the product would hide its own regression, so a further run keeps it.

The merge queue and the recheck on the submitter's machine both use this module.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import NamedTuple

from peer.extensions.code.verification.check_inputs import InputChanges
from peer.extensions.code.workspace.checks import CheckResult
from peer.extensions.tasks.git.merge_trees import merge_trees
from peer.extensions.tasks.git.mirror import TaskMirror
from peer.extensions.tasks.git.saved_work import limit_file_list
from peer.extensions.tasks.git.trees import Tree, amend_tree
from peer.extensions.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.extensions.tasks.storage.rows import Task
from peer.extensions.tasks.wire.task_messages import CheckSummary
from soma_protocol.records import replace

MAX_EARLIER_BASES = 4  # Each costs a run of the check: the oldest one, and the latest ones.

Log = Callable[[str], None]


class Landing(NamedTuple):
    """A commit on a branch, and the task that made it."""

    task: Task
    commit: str


def remove_commits(mirror: TaskMirror, tip: str, commits: Sequence[str]) -> str:
    """Return a branch's tree without some commits, or from before them if others build on them."""
    tree = mirror.git.resolve_tree(tip)
    for commit in reversed(commits):
        reverted = merge_trees(mirror, commit, tree, f"{commit}^", attributes_from=tip)
        if reverted.conflicts:
            return mirror.git.resolve_tree(f"{commits[0]}^")
        tree = reverted.tree
    return tree


class BaseRunner:
    """Runs one check on new code with earlier versions of the check's inputs.

    Args:
        mirror: The repository that has the commits.
        commands: Setup, the repository's check and the task's check; each may be empty.
        run_check: Runs them on a commit, and passes each line of output to a function.
        log: Receives the output.
    """

    def __init__(
        self,
        mirror: TaskMirror,
        commands: Sequence[str],
        run_check: Callable[[str, Log], CheckResult],
        log: Log = lambda line: None,
    ) -> None:
        self._git = mirror.git
        self._commands = "\n".join(commands)
        self._task_check = commands[-1]
        self._run_check = run_check
        self._log = log
        self._read_tree = lru_cache(maxsize=4)(partial(Tree, mirror.git))

    def verify(
        self, check: CheckSummary, base: str, commit: str, earlier: Sequence[Landing] = ()
    ) -> CheckSummary:
        """Return the summary of a passed check with the outcome of the base's tests.

        Args:
            check: The summary.
            base: The commit or tree without the task's work.
            commit: The commit that has passed.
            earlier: The other tasks' commits in `base`, oldest first.
        """
        for former in (base, *self._list_earlier_bases(earlier)):
            changes = self._compare(former, commit)
            if not changes.influential_paths:
                continue
            product: list[str] = []
            result = self._run_originals(changes, commit)
            if not result.status and (product := changes.list_possible_product()):
                check = replace(check, is_flaky=check.is_flaky or result.is_flaky)
                result = self._run_originals(changes, commit, product)
            if result.status and former != base:
                control = self._run_originals(self._compare(former, base), commit, product)
                if control.status and control.command == result.command:
                    continue
            if result.status:
                inputs = limit_file_list(sorted(changes.influential_paths))
                return replace(
                    check, check_inputs=inputs, base_status=result.status, base_output=result.output
                )
            if former == base:
                paths = limit_file_list(changes.list_rewritten_paths())
                check = replace(check, check_inputs=paths, base_status=0)
            check = replace(check, is_flaky=check.is_flaky or result.is_flaky)
        return check

    def attribute_pass(self, check: CheckSummary, parent: str, commit: str) -> CheckSummary:
        """Limit the summary of a batch that has passed the base's tests to one commit's changes."""
        changes = self._compare(parent, commit)
        return replace(
            check,
            check_inputs=limit_file_list(changes.list_rewritten_paths()),
            base_status=0 if changes.influential_paths else None,
        )

    def _compare(self, base: str, result: str) -> InputChanges:
        return InputChanges(
            self._read_tree(base), self._read_tree(result), self._commands, self._task_check
        )

    def _list_earlier_bases(self, earlier: Sequence[Landing]) -> list[str]:
        """Return the trees before unreported changes to inputs, with the reported ones made."""
        bases: list[str] = []
        for task, commit in earlier:
            check = task.result_metadata.check
            is_known = task.options.check == self._task_check and not task.is_replica
            if check and is_known and not check.is_setup and check.base_status is None:
                continue
            parent = self._git.resolve_commit(f"{commit}^")
            changes = self._compare(parent, commit)
            if check and check.base_status:
                entries = self._read_tree(commit).entries
                reported = {path: entries.get(path) for path in changes.originals}
                bases = [self._read_tree(base).replace_entries(reported) for base in bases]
            elif changes.may_weaken_tests():
                bases.append(parent)
                del bases[1 : 1 - MAX_EARLIER_BASES]
        return bases

    def _run_originals(
        self, changes: InputChanges, commit: str, product: Sequence[str] = ()
    ) -> CheckResult:
        def run(kept: Sequence[str]) -> CheckResult:
            tree = changes.restore_tree([*kept, *product])
            return self._run_check(amend_tree(self._git, commit, tree), self._log)

        self._log("--- the new code with the base's tests")
        result = run([])
        if result.status in (0, TIMEOUT_STATUS) or result.is_setup:
            return result
        kept = changes.list_harmless_additions()
        if result.is_task_check and changes.is_addition_named(result.command):
            kept = changes.list_additions(result.command)
        if not kept:
            return result
        self._log("--- the same with the added tests")
        return run(kept)

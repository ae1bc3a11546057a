"""Run the base's tests on a result that has passed with its own (MERGE-12).

1. If the result touches inputs of the check, run the check with all inputs as they were before.
2. That run lacks the result's new tests. If it fails only for that reason, because of a coverage
   threshold or a command that names a new test, a run with those tests decides.
3. Do the same with the inputs from before each earlier task that may have weakened them. Such a
   failure counts only if the code without this task passes.
4. If an earlier attempt failed, run the tests of its own that the result has dropped.
5. In a batch, run the results' new tests without the other results' changes that may weaken them.

A restored file that may be the product would hide its own regression, so a further run keeps it.

The merge queue and the recheck on the submitter's machine both use this module.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import NamedTuple

from peer.coding.code.git.task_commits import limit_file_list
from peer.coding.code.verification.check_inputs import InputChanges
from peer.coding.code.workspace.checks import CheckResult
from peer.coding.tasks.git.merge_trees import merge_trees
from peer.coding.tasks.git.mirror import TaskMirror
from peer.coding.tasks.git.trees import Tree, TreeEntry, amend_tree
from peer.coding.tasks.lifecycle.baselines import TIMEOUT_STATUS
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.task_messages import CheckSummary
from soma_protocol.records import replace

MAX_EARLIER_BASES = 4  # Each costs a run of the check: the oldest one, and the latest ones.
_MAX_LINE_CHARS = 500
_COLOR = re.compile(r"\x1b\[[\d;]*m")
_SIGNS = {
    "failed_test": re.compile(
        r"\b[1-9]\d* (tests? )?(failed|failing|failures?|errors?)\b|^\W*(not ok|FAILED|fail +[1-9])"
        r"|AssertionError|^--- FAIL"
    ),
    "low_coverage": re.compile(
        r"(?i)^(?!--- )(?=.*coverage).*(not (met|meet|reached)|less than|below|too low)"
    ),
    "passed": re.compile(r"\b[1-9]\d* (passed|passing)\b|^OK\b|^ok\s|\bpass:? +[1-9]| 0 failures"),
    "no_tests": re.compile(r"(?i)\bno test(s| files) (ran|found)|^Ran 0 tests"),
}

Log = Callable[[str], None]


class Landing(NamedTuple):
    """A commit on a branch, and the task that made it."""

    task: Task
    commit: str


class _InputFacts(NamedTuple):
    """The findings of `InputChanges`, without the trees that a whole batch would keep in memory."""

    originals: dict[str, TreeEntry | None]
    may_weaken_tests: bool
    rewrites_shared_inputs: bool
    changes_test_cases: bool


def remove_commits(mirror: TaskMirror, tip: str, commits: Sequence[str]) -> str:
    """Return a branch's tree without some commits, or from before them if others build on them."""
    tree = mirror.git.resolve_tree(tip)
    for commit in reversed(commits):
        reverted = merge_trees(mirror, commit, tree, f"{commit}^", attributes_from=tip)
        if reverted.conflicts:
            return mirror.git.resolve_tree(f"{commits[0]}^")
        tree = reverted.tree
    return tree


def _add_failure(check: CheckSummary, paths: Sequence[str], result: CheckResult) -> CheckSummary:
    inputs = limit_file_list(sorted(set(paths)))
    return replace(check, check_inputs=inputs, base_status=result.status, base_output=result.output)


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
        self._mirror = mirror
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
                return _add_failure(check, changes.influential_paths, result)
            if former == base:
                paths = limit_file_list(changes.list_rewritten_paths())
                check = replace(check, check_inputs=paths, base_status=0)
            check = replace(check, is_flaky=check.is_flaky or result.is_flaky)
        return check

    def verify_stack(self, check: CheckSummary, commits: Sequence[str]) -> CheckSummary:
        """Add a failure if one of a batch's commits hides that the tests of an earlier one fail.

        The base lacks those tests. A commit that rewrites a runner or its configuration is undone
        in a run of its own. Commits that only rewrite tests share a run.
        """
        if check.base_status or len(commits) <= 1:
            return check
        steps = [step for step in map(self._inspect_commit, commits) if step.originals]
        weakening = [step for step in steps if step.may_weaken_tests]
        groups = [
            [later for later in steps[position:] if later.rewrites_shared_inputs]
            for position, step in enumerate(steps)
            if step.rewrites_shared_inputs
            and any(earlier.changes_test_cases for earlier in steps[:position])
        ]
        if len(weakening) < len(steps) and any(
            step in weakening and not step.rewrites_shared_inputs for step in steps[1:]
        ):
            groups.append(weakening)
        for group in groups:
            undone = {path: old for step in reversed(group) for path, old in step.originals.items()}
            base = self._read_tree(commits[-1]).replace_entries(undone)
            check = self.verify(check, base, commits[-1])
            if check.base_status:
                break
        return check

    def _inspect_commit(self, commit: str) -> _InputFacts:
        changes = self._compare(self._git.resolve_commit(f"{commit}^"), commit)
        return _InputFacts(
            changes.originals,
            changes.may_weaken_tests(),
            changes.rewrites_shared_inputs,
            changes.changes_test_cases(),
        )

    def attribute_pass(self, check: CheckSummary, parent: str, commit: str) -> CheckSummary:
        """Limit the summary of a batch that has passed the base's tests to one commit's changes."""
        changes = self._compare(parent, commit)
        return replace(
            check,
            check_inputs=limit_file_list(changes.list_rewritten_paths()),
            base_status=0 if changes.influential_paths else None,
        )

    def verify_dropped_tests(self, check: CheckSummary, failed: str, commit: str) -> CheckSummary:
        """Add the outcome of the tests that a task's `failed` commit wrote and `commit` dropped."""
        # Other tasks may have landed since then, and their tests must not offset a loss.
        parent = self._git.resolve_commit(f"{commit}^")
        rebased = merge_trees(self._mirror, f"{failed}^", parent, failed, attributes_from=parent)
        attempt = self._read_tree(rebased.tree)
        written = set(self._read_tree(parent).list_differences(attempt)) - set(rebased.conflicts)
        paths = self._compare(rebased.tree, commit).list_dropped_tests(written)
        if check.base_status or not paths:
            return check
        self._log("--- the new code with the tests of a failed attempt")
        tests = {path: attempt.entries.get(path) for path in paths}
        result = self._run_tree(self._read_tree(commit).replace_entries(tests), commit, self._log)
        return (
            _add_failure(check, [*check.check_inputs, *paths], result) if result.status else check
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
                is_batched = not check or check.batch_size
                if is_batched and bases and self._has_originals(bases[-1], changes):
                    continue
                bases.append(parent)
                del bases[1 : 1 - MAX_EARLIER_BASES]
        return bases

    def _has_originals(self, base: str, changes: InputChanges) -> bool:
        """Return whether a run with an older base's inputs covers all that a change may weaken."""
        entries = self._read_tree(base).entries
        return not changes.rewrites_shared_inputs and all(
            entries.get(path) == entry for path, entry in changes.originals.items()
        )

    def _run_originals(
        self, changes: InputChanges, commit: str, product: Sequence[str] = ()
    ) -> CheckResult:
        signs = set[str]()

        def watch_output(line: str) -> None:
            self._log(line)
            text = _COLOR.sub("", line[:_MAX_LINE_CHARS])
            signs.update(name for name, pattern in _SIGNS.items() if pattern.search(text))

        self._log("--- the new code with the base's tests")
        result = self._run_tree(changes.restore_tree(product), commit, watch_output)
        if result.status in (0, TIMEOUT_STATUS) or result.is_setup:
            return result
        kept = []
        if signs - {"passed"} == {"low_coverage"}:
            # A failed test also lowers coverage, and its report may have an unknown format.
            rewritten = [] if "passed" in signs else changes.list_rewritten_paths()
            tests = [path for path in changes.originals if changes.classify(path) == "test"]
            kept = [path for path in tests if path not in rewritten]
        elif (
            signs - {"passed"} == {"no_tests"}
            and (result.is_task_check or not changes.has_test_cases())
        ) or (result.is_task_check and changes.is_addition_named(result.command)):
            kept = changes.list_additions(result.command)
        if not kept:
            return result
        self._log("--- the same with the added tests")
        return self._run_tree(changes.restore_tree([*kept, *product]), commit, self._log)

    def _run_tree(self, tree: str, commit: str, log: Log) -> CheckResult:
        return self._run_check(amend_tree(self._git, commit, tree), log)

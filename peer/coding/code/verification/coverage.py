"""Measure whether a check covers some code, by breaking that code on purpose (COVER-1).

This is mutation testing with two mutants. If the check fails on a break that still compiles, the
code is `checked`. If it fails only on a syntax error, the code `builds_only`, and otherwise it is
`unchecked`. Each mutant runs like any check, with setup, in a fresh checkout.

Covered code usually costs one run, which is remembered for the commits that follow (COVER-1).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from pathlib import Path
from typing import Literal, get_args

from peer.coding.code.verification.file_names import classify_name
from peer.coding.code.verification.languages import MARKER, SYNTAX_ERROR, insert_failures
from peer.coding.code.verification.parts import Part, PartIndex
from peer.coding.code.workspace import checks
from peer.coding.tasks.git.trees import Tree, amend_tree
from peer.coding.tasks.policy.acceptance import compute_digest
from peer.coding.tasks.repository.repositories import require_mirror
from peer.coding.tasks.repository.repository_data import PASSES, locate_repository_data
from peer.coding.tasks.storage.merge_queues import MergeQueue
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.wire.task_messages import MAX_OMISSIONS, CheckSummary, Coverage
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import write_private
from peer.home.text import one_line
from soma_protocol.errors import HomeError
from soma_protocol.records import replace

MAX_PARTS = 100  # Each costs a run of the check, or a few if it is not covered.
_MAX_BROKEN_FILES = 500
_MAX_REMEMBERED_COMMITS = 200
_REASONS = {
    "builds_only": "the check notices a syntax error there, but was not seen to run it",
    "unchecked": "the check passes even with a syntax error there",
}


def add_omissions(check: CheckSummary, omissions: Sequence[Omission]) -> CheckSummary:
    """Return a check's summary with further omissions, and the weakest coverage among them."""
    kinds = {check.coverage, *(omission.kind for omission in omissions)}
    listed = [*dict.fromkeys([*omissions, *check.omissions])]
    if len(listed) > MAX_OMISSIONS:
        rest = f"{len(listed) - MAX_OMISSIONS + 1} more"
        listed[MAX_OMISSIONS - 1 :] = [Omission("more", rest, "`peer task init` lists all steps")]
    return replace(
        check,
        coverage=next(kind for kind in get_args(Coverage) if kind in kinds),
        omissions=tuple(replace(each, subject=one_line(each.subject, 200)) for each in listed),
    )


class CoverageProbe:
    """Runs a queue's commands on broken versions of a commit that has passed them.

    Args:
        peer: The local peer.
        queue: The merge queue, which has the commands.
        commit: The commit.
        tests_passed: The number of tests that its pass has reported.
        task: The task whose own check is included, if any.
        included: The tasks whose code the commit has.
        log: Receives a heading for each part.
        should_stop: Polled several times a second.

    Attributes:
        parts: The parts of the commit.
        measure: Returns how well the commands cover a part, or raises an error of `run_checks`.
    """

    def __init__(
        self,
        peer: LocalPeer,
        queue: MergeQueue,
        commit: str,
        tests_passed: int,
        task: Task | None = None,
        *,
        included: Sequence[Task] = (),
        log: Callable[[str], None] = lambda line: None,
        should_stop: Callable[[], bool] = lambda: False,
    ) -> None:
        config = queue.state.config
        self._commands = "\n".join([config.setup, config.check, task.options.check if task else ""])
        self._git = require_mirror(peer, queue).git
        self._tree = Tree(self._git, commit)
        self._directory = locate_repository_data(peer, queue, PASSES)
        self._tests_passed = tests_passed
        self._log = log
        self._run_checks = partial(
            checks.run_checks, peer, queue, task=task, included=included, should_stop=should_stop
        )
        self.measure = cache(self._recall_or_measure)
        self.parts = PartIndex(self._tree, self._commands)

    def _recall_or_measure(self, part: Part) -> Coverage:
        memo = Path(self._directory, f"{compute_digest(self._commands, str(part))}.covered")
        with suppress(OSError):
            if self._inherits_coverage(part, memo.read_text(encoding="ascii")):
                return "checked"
        self._log(f"--- breaking the {part} to see whether the check notices")
        paths = sorted(self.parts.code.get(part, ()), key=lambda path: path.count("/"))
        del paths[_MAX_BROKEN_FILES:]
        texts = {path: text for path in paths if (text := self._tree.read_text(path)) is not None}
        coverage = self._run_mutants(part, texts)
        if coverage == "checked":
            with suppress(OSError, HomeError):  # It only has to be measured again.
                write_private(str(memo), self._git.resolve_tree(self._tree.name).encode())
        return coverage

    def _inherits_coverage(self, part: Part, tree: str) -> bool:
        """Return whether a tree is an ancestor's, and its settings and test files still exist."""
        history = self._git.run(
            "log", f"-{_MAX_REMEMBERED_COMMITS}", "--format=%T", self._tree.name
        )
        if tree not in history.split():
            return False
        changed = Tree(self._git, tree).list_differences(self._tree)
        if part not in self.parts.tested and {*self.parts.select(changed)} - {part}:
            return False  # Only other code reaches it, which may no longer do so.
        return not any(
            self.parts.is_setting(path) or (classify_name(path) and path not in self._tree.entries)
            for path in changed
        )

    def _run_mutants(self, part: Part, texts: Mapping[str, str]) -> Coverage:
        broken = insert_failures(part.language, texts)
        outcome = self._run(broken)
        if outcome == "executed":
            return "checked"
        # A linter also fails the control, and a failure by chance is unlikely to be repeated.
        if outcome == "failed":
            control = insert_failures(part.language, texts, is_enabled=False)
            if self._run(control) == "passed":
                outcome = self._run(broken)
                if outcome == "failed":
                    return "checked"
        if self._run(dict.fromkeys(texts, SYNTAX_ERROR)) == "passed":
            return "unchecked"
        # Without a break that gets as far as the tests, the only evidence is that they have run.
        is_inconclusive = self._tests_passed and (outcome != "passed" or not broken)
        return "checked" if is_inconclusive and self.parts.has_all_tests(part) else "builds_only"

    def _run(self, texts: Mapping[str, str]) -> Literal["passed", "failed", "executed", "setup"]:
        """Run the check with other files; `executed` means that it failed by running a break."""
        if not texts:
            return "passed"
        has_marker = False

        def watch_output(line: str) -> None:
            nonlocal has_marker
            has_marker |= MARKER in line

        tree = self._tree.replace_entries(
            {path: self._tree.store_text(path, text) for path, text in texts.items()}
        )
        commit = amend_tree(self._git, self._tree.name, tree)
        result = self._run_checks(commit, log=watch_output, repeat=False)
        if not result.status:
            return "passed"
        if result.is_setup:
            return "setup"
        return "executed" if has_marker else "failed"


def list_gaps(probes: Sequence[CoverageProbe], parts: Sequence[Part]) -> list[Omission]:
    """Return the parts that none of some checks covers. Each `kind` is the best coverage."""
    gaps = []
    for position, part in enumerate(parts):
        if position >= MAX_PARTS:
            gaps.append(Omission("unchecked", str(part), "there are too many parts to measure"))
        elif not any(probe.measure(part) == "checked" for probe in probes):
            coverage = max((probe.measure(part) for probe in probes), key=get_args(Coverage).index)
            gaps.append(Omission(coverage, str(part), _REASONS[coverage]))
    return gaps

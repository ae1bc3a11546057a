"""Try a configuration on the user's last commit, and on broken versions of each of its parts."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

from peer.coding.code.verification.coverage import CoverageProbe, add_omissions, list_gaps
from peer.coding.code.workspace.checks import run_checks
from peer.coding.code.workspace.runner import AccessNeededError, CheckBlockedError
from peer.coding.tasks.git.user_repository import UserRepository
from peer.coding.tasks.repository.detection import list_omissions
from peer.coding.tasks.repository.mirrors import name_trial_queue
from peer.coding.tasks.repository.repositories import prepare_submission
from peer.coding.tasks.storage.merge_queues import MergeQueue, MergeQueueStore
from peer.coding.tasks.wire.task_messages import CheckSummary
from peer.coding.tasks.wire.task_records import RepositoryConfig
from peer.coding.tasks.workspace.hints import describe_refusals
from peer.engines.omissions import Omission
from peer.home.local_peer import LocalPeer
from soma_protocol.records import record, replace


@record
class Trial:
    """The result of running setup and the check.

    Attributes:
        outcome: `not_tried` means that this machine lacks something that the commands need.
            `builds_only` and `unchecked` are passes, named after the worst coverage of a main part.
        problems: Each reason why the commands did not pass, with its fix if that is known.
        output: The end of a failed command's output. It is untrusted.
        sandbox: The sandbox mode in which the commands ran, or "" if nothing ran.
        tests_passed: The number of passed tests that the check reported.
        omissions: The parts that the check does not cover, and the steps that it does not run.
    """

    outcome: Literal["passed", "builds_only", "unchecked", "failed", "not_tried", "no_check"]
    problems: tuple[str, ...] = ()
    output: str = ""
    sandbox: str = ""
    tests_passed: int = 0
    omissions: tuple[Omission, ...] = ()

    @property
    def is_acceptable(self) -> bool:
        """Whether the commands have passed, and have noticed a break in each main part."""
        return self.outcome in ("passed", "builds_only")


def try_config(
    peer: LocalPeer,
    repository: UserRepository,
    config: RepositoryConfig,
    log: Callable[[str], None],
) -> Trial:
    """Run a configuration's commands as a baseline would, and measure their coverage.

    Raises:
        UsageError: Tasks cannot run in the repository.
    """
    trial = _try_commands(peer, repository, config, log)
    skipped = list_omissions(repository.git, repository.head, config)
    return replace(trial, omissions=(*trial.omissions, *skipped))


def _try_commands(
    peer: LocalPeer,
    repository: UserRepository,
    config: RepositoryConfig,
    log: Callable[[str], None],
) -> Trial:
    if not config.check:
        problem = "no check is set, and none was detected in your last commit"
        return Trial("no_check", (f"{problem}; set `check` to the command that runs the tests",))
    state = prepare_submission(peer, repository.path, "", config=config)
    queue_id = name_trial_queue(peer.address, state.repository)
    queue = MergeQueue("", "", repository.path, replace(state, id=queue_id))
    with peer.home.transaction():
        peer.home[MergeQueueStore].delete(queue_id)
    try:
        result = run_checks(peer, queue, state.root, log=log)
    except CheckBlockedError as error:
        if isinstance(error, AccessNeededError):  # Only a stored queue's request can be approved.
            with peer.home.transaction():
                peer.home[MergeQueueStore].put(queue)
        return Trial("not_tried", (str(error),))
    if not result.status:
        probe = CoverageProbe(peer, queue, state.root, result.tests_passed, log=log)
        main = probe.parts.list_main_parts()
        gaps = list_gaps([probe], main)
        coverage = add_omissions(CheckSummary(), gaps).coverage
        gaps += [
            Omission("unmeasured", str(part), "not tried until a task changes it")
            for part in sorted(probe.parts.code.keys() - main)
        ]
        trial = Trial("passed", (), "", result.sandbox, result.tests_passed, tuple(gaps))
        return trial if coverage == "checked" else replace(trial, outcome=coverage)
    hints = describe_refusals(peer, result.refusals, config, is_trial=True)
    is_lacking = any(refusal.kind in ("unreachable", "program") for refusal in result.refusals)
    problems = (result.describe(), *hints)
    return Trial("not_tried" if is_lacking else "failed", problems, result.output, result.sandbox)

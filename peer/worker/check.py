"""Commit the work of an attempt, and run the task's check command on it.

In a repository, every attempt is committed, even a failed one. The check runs in a fresh clone of
that commit, so leftover files cannot affect it. The agent may have written the code that the check
runs. The check therefore runs in the sandbox, and changed tests and build files are reported with
its exit status. The result is stored before the check starts, so an interrupted check does not run
the agent again.
"""

from __future__ import annotations

import os
import shutil
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from peer.core.deletion import delete_tree
from peer.core.text import one_line
from peer.platform.shell import build_shell_command
from peer.storage.paths import write_private
from peer.tasks import artifacts, workspace
from peer.tasks.diff import affects_check
from peer.tasks.methods import uses_agent
from peer.tasks.paths import RESULT_DIR
from peer.tasks.read_only import ChangeRefusedError
from peer.tasks.updates import PACKED, truncate_for_message
from peer.worker.attempt import Attempt, follow_output
from peer.worker.outcome import AttemptOutcome
from soma_protocol import HOUR_MS, canonical, wire
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace
from soma_protocol.tasks import MAX_ATTEMPTS

MAX_OUTPUT_LINES = 40
MAX_OUTPUT_CHARS = 4_000
MAX_LISTED_FILES = 500
_FULL_RESULT_FILE = "whole-result.txt"  # Attached if the result is too long for a message.
CHECK_TIMEOUT_MS = 2 * HOUR_MS


def run_and_check(attempt: Attempt, work: Callable[[Attempt], AttemptOutcome]) -> AttemptOutcome:
    """Prepare a task's inputs, call `work`, commit the result and run the task's check command."""
    task = attempt.task
    try:
        artifacts.unpack_artifacts(attempt.peer, task)
        if task.options.repo and task.result is None:
            with attempt.confine_snapshot() as confine:
                workspace.prepare_workspace(attempt.peer, task, confine)
        attempt.prepare_inputs()
    except ChangeRefusedError as error:
        return _refuse_change(attempt, error)
    except (OSError, SomaError) as error:
        return AttemptOutcome(error=str(error), is_permanent=isinstance(error, UsageError))
    # If there is already a result, only its commit or check was interrupted.
    outcome = (
        work(attempt)
        if task.result is None
        else AttemptOutcome(result=task.result, metadata=task.metadata_json)
    )
    try:
        return _commit_and_check(attempt, outcome)
    except ChangeRefusedError as error:
        return outcome if outcome.error else _refuse_change(attempt, error)
    except (OSError, SomaError) as error:
        return outcome if outcome.error else AttemptOutcome(error=one_line(str(error), 300))


def _refuse_change(attempt: Attempt, error: ChangeRefusedError) -> AttemptOutcome:
    """Return a forbidden change to the agent, or fail the task if this was the last attempt.

    The task must not go to review, where the user could accept the change.
    """
    attempt.write_log(f"--- {error}")
    if attempt.task.failed_attempts + 1 >= MAX_ATTEMPTS:
        return AttemptOutcome(error=str(error), is_permanent=True)
    return AttemptOutcome(rejection=str(error))


def _commit_and_check(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    task = attempt.task
    metadata = canonical.decode(outcome.metadata.encode())
    if uses_agent(attempt.peer, task.method):
        metadata.setdefault(
            "sandbox", "unknown" if "by" in metadata else attempt.weakest_sandbox_mode()
        )
    head = None
    files: Sequence[str] = ()
    if task.options.repo:
        if "by" in metadata:
            head = workspace.read_result(attempt.peer, task)
        else:
            with attempt.confine_snapshot() as confine:
                head = workspace.commit_workspace(attempt.peer, task, confine)
        files = head.changed_files
        metadata |= {
            "branch": head.branch,
            "commit": head.commit,
            "changed": _limit_file_list(files),
        }
        if head.omitted:
            metadata["omitted"] = head.omitted
    if task.options.coordinator:
        result = None if outcome.error or outcome.question else outcome.result
        _pack_result(attempt, metadata, head, result)
    if outcome.error:
        return outcome
    outcome = replace(outcome, metadata=_encode_metadata(metadata))
    if outcome.question or not task.options.check:
        return outcome
    with attempt.peer.home.transaction():
        attempt.peer.home.tasks.submit_result(
            task.id, task.attempt, outcome.result, outcome.metadata
        )
    attempt.write_log(f"--- {task.options.check}")
    with _open_check_directory(attempt, metadata) as (directory, git_directory):
        check_result = _run_check(attempt, directory, git_directory)
    if isinstance(check_result, AttemptOutcome):
        return check_result
    exit_code, output = check_result
    metadata["check"] = {
        "status": exit_code,
        "said": output,
        "judges": _limit_file_list(list_files_affecting_check(files, attempt)),
    }
    metadata["check"]["sandbox"] = attempt.sandbox_mode
    if head is not None:
        metadata["check"]["tree"] = head.tree
    rejection = (
        f"the check `{task.options.check}` failed with exit code {exit_code}" if exit_code else ""
    )
    return replace(outcome, metadata=_encode_metadata(metadata), rejection=rejection)


@contextmanager
def _open_check_directory(
    attempt: Attempt, metadata: Mapping[str, Any]
) -> Iterator[tuple[str, str | None]]:
    """Yield the directory in which the check runs, and its git directory if it has one."""
    if attempt.task.options.repo:
        with workspace.clone_for_check(attempt.peer, attempt.task) as clone:
            yield clone.directory, clone.git_directory
        return
    if "by" in metadata and "files" in metadata:
        # The check gets copies. In the result directory it could replace the files with links.
        delete_tree(attempt.workdir)
        shutil.copytree(os.path.join(attempt.folder, RESULT_DIR), attempt.workdir)
    yield attempt.workdir, None


def _pack_result(
    attempt: Attempt,
    metadata: dict[str, Any],
    head: workspace.TaskCommit | None,
    result: str | None,
) -> None:
    """Store the files and commits to return to the coordinator, even after a failed attempt."""
    folder = os.path.join(attempt.folder, RESULT_DIR)
    tasks = attempt.peer.home.tasks
    files = [os.path.join(folder, name) for name in metadata.get("files", ())]
    if result and truncate_for_message(result) != result:
        files.append(os.path.join(attempt.folder, _FULL_RESULT_FILE))
        write_private(files[-1], result.encode())
    if head is not None:
        metadata["tree"] = head.tree
    packed = artifacts.pack_artifacts(attempt.peer, attempt.task, files)
    metadata[PACKED] = [wire.dump(file) for file in packed]
    with attempt.peer.home.transaction():
        tasks.submit_result(
            attempt.task.id, attempt.task.attempt, result, _encode_metadata(metadata)
        )


def _run_check(
    attempt: Attempt, directory: str, git_directory: str | None
) -> tuple[int, str] | AttemptOutcome:
    """Return the check's exit code and last output, or an outcome if it had to be stopped."""
    last_lines = deque[str](maxlen=MAX_OUTPUT_LINES)
    clock = attempt.peer.clock
    deadline_ms = clock.monotonic_ms() + CHECK_TIMEOUT_MS

    def handle_line(line: str) -> None:
        last_lines.append(line.replace("\0", ""))
        attempt.write_log(line)

    def check_interrupt() -> AttemptOutcome | None:
        if clock.monotonic_ms() > deadline_ms:
            return AttemptOutcome(
                error=f"the check did not finish within {CHECK_TIMEOUT_MS // HOUR_MS} hours"
            )
        return attempt.check_interrupt()

    with attempt.open_sandbox((), directory, git_directory) as sandbox:
        process = attempt.start_command(
            build_shell_command(attempt.task.options.check), directory, sandbox
        )
        process.write("", last=True)
        return follow_output(process, handle_line, check_interrupt) or (
            process.stop(),
            "\n".join(last_lines)[-MAX_OUTPUT_CHARS:],
        )


def list_files_affecting_check(files: Sequence[str], attempt: Attempt) -> list[str]:
    """Return the changed files with which an agent could have influenced the task's check.

    These are tests, build files and the files that the check command names.
    """
    return [name for name in files if affects_check(name, attempt.task.options.check)]


def _limit_file_list(files: Sequence[str]) -> list[str]:
    """Truncate a list of file names, ending it with the number of omitted names."""
    summary = (
        [f"… and {len(files) - MAX_LISTED_FILES} more"] if len(files) > MAX_LISTED_FILES else []
    )
    return [*files[:MAX_LISTED_FILES], *summary]


def _encode_metadata(metadata: dict[str, Any]) -> str:
    """Encode result metadata as JSON, even if a file name is not valid UTF-8."""
    return canonical.encode(_replace_surrogates(metadata)).decode()


def _replace_surrogates(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode(errors="replace").decode()
    if isinstance(value, dict):
        return {name: _replace_surrogates(element) for name, element in value.items()}
    return [_replace_surrogates(element) for element in value] if isinstance(value, list) else value

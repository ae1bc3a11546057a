"""What an attempt made is kept, and counts once the command that was asked for accepts it.

Rules: in a repository everything is committed at the end of each attempt, also of one that failed.
The check runs in a fresh folder of that commit, so what its author left lying about cannot help.
What it runs, the agent may have written: that is why the tests and build files which changed stand
beside its exit status, and why it runs in the sandbox. A result is in the home before its check
begins: whoever goes on after an interruption asks no agent again.
"""

from __future__ import annotations

import os
import re
import shutil
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from peer.core.deletion import delete_tree
from peer.core.text import one_line
from peer.storage.paths import write_private
from peer.tasks import artifacts, workspace
from peer.tasks.assignee import truncate_for_message
from peer.tasks.queue import PACKED, uses_agent
from peer.tasks.read_only import ChangeRefusedError
from peer.tasks.results import RESULT_DIR
from peer.worker.attempt import Attempt, follow_output
from peer.worker.outcome import AttemptOutcome
from soma_protocol import HOUR_MS, canonical, wire
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.records import replace
from soma_protocol.tasks import MAX_ATTEMPTS

MAX_OUTPUT_LINES = 40
MAX_OUTPUT_CHARS = 4_000
MAX_LISTED_FILES = 500
_FULL_RESULT_FILE = "whole-result.txt"  # where a message has no room for it
CHECK_TIMEOUT_MS = 2 * HOUR_MS
# Files that can decide what a check says.
_AFFECTS_CHECK = re.compile(
    r"(^|/)(\.github|\.gitlab|\.circleci|\.ci|tests?|spec|__tests__)/"
    r"|(^|/)(test|conftest|(GNU)?makefile|justfile|dockerfile|jenkinsfile|\.gitlab-ci|CMakeLists"
    r"|package(-lock)?\.json|pyproject|setup\.|tox\.|noxfile|pytest\.|Cargo\.|build\.|go\.mod|pom\."
    r"|meson\.build|jest\.|vitest\.|tsconfig)[^/]*$"
    r"|[._-](test|spec)s?\.\w+$|\.mk$",
    re.IGNORECASE,
).search


def run_and_check(attempt: Attempt, work: Callable[[Attempt], AttemptOutcome]) -> AttemptOutcome:
    """What comes of an attempt, with what it made."""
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
    # With a result its agent was done, and what comes now was interrupted.
    done = (
        work(attempt)
        if task.result is None
        else AttemptOutcome(result=task.result, metadata=task.metadata_json)
    )
    try:
        return _commit_and_check(attempt, done)
    except ChangeRefusedError as error:
        return done if done.error else _refuse_change(attempt, error)
    except (OSError, SomaError) as error:
        return done if done.error else AttemptOutcome(error=one_line(str(error), 300))


def _refuse_change(attempt: Attempt, error: ChangeRefusedError) -> AttemptOutcome:
    """Return the work to the agent, and fail on the last try: the user must not accept it."""
    attempt.write_log(f"--- {error}")
    if attempt.task.failed_attempts + 1 >= MAX_ATTEMPTS:
        return AttemptOutcome(error=str(error), is_permanent=True)
    return AttemptOutcome(rejection=str(error))


def _commit_and_check(attempt: Attempt, outcome: AttemptOutcome) -> AttemptOutcome:
    task = attempt.task
    made = canonical.decode(outcome.metadata.encode())
    if uses_agent(attempt.peer, task.method):
        made.setdefault("sandbox", "unknown" if "by" in made else attempt.weakest_sandbox_mode())
    head = None
    files: Sequence[str] = ()
    if task.options.repo:
        if "by" in made:
            head = workspace.read_result(attempt.peer, task)
        else:
            with attempt.confine_snapshot() as confine:
                head = workspace.commit_workspace(attempt.peer, task, confine)
        files = head.changed_files
        made |= {"branch": head.branch, "commit": head.commit, "changed": _limit_file_list(files)}
        if head.omitted:
            made["omitted"] = head.omitted
    if task.options.keeper:
        _pack_result(attempt, made, head, None if outcome.error else outcome.result)
    if outcome.error:
        return outcome
    outcome = replace(outcome, metadata=_encode_metadata(made))
    if not task.options.check:
        return outcome
    with attempt.peer.home.transaction():
        attempt.peer.home.tasks.submit_result(
            task.id, task.attempt, outcome.result, outcome.metadata
        )
    attempt.write_log(f"--- {task.options.check}")
    with _open_check_directory(attempt, made) as (directory, git_directory):
        ended = _run_check(attempt, directory, git_directory)
    if isinstance(ended, AttemptOutcome):
        return ended
    code, said = ended
    made["check"] = {
        "status": code,
        "said": said,
        "judges": _limit_file_list(list_files_affecting_check(files, attempt)),
    }
    made["check"]["sandbox"] = attempt.sandbox_mode
    if head is not None:
        made["check"]["tree"] = head.tree
    why = f"`{task.options.check}` ended with {code}" if code else ""
    return replace(outcome, metadata=_encode_metadata(made), rejection=why)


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
    """Have ready what goes back to whose task it is, also from who cannot go on."""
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
    """Exit status and last lines of the check; an outcome where it had to be ended."""
    last = deque[str](maxlen=MAX_OUTPUT_LINES)
    clock = attempt.peer.clock
    end = clock.monotonic_ms() + CHECK_TIMEOUT_MS

    def hear(line: str) -> None:
        last.append(line.replace("\0", ""))  # a person reads it in one line
        attempt.write_log(line)

    def over() -> AttemptOutcome | None:
        if clock.monotonic_ms() > end:
            return AttemptOutcome(
                error=f"its check did not end within {CHECK_TIMEOUT_MS // HOUR_MS} hours"
            )
        return attempt.check_interrupt()

    with attempt.open_sandbox((), directory, git_directory) as sandbox:
        process = attempt.start_command(
            ["sh", "-c", attempt.task.options.check], directory, sandbox
        )
        process.write("", last=True)
        return follow_output(process, hear, over) or (
            process.stop(),
            "\n".join(last)[-MAX_OUTPUT_CHARS:],
        )


def list_files_affecting_check(files: Sequence[str], attempt: Attempt) -> list[str]:
    """The changed files that have a say in the check: tests, build files, what it names."""
    words = set(re.findall(r"[\w.-]+", attempt.task.options.check))
    return [name for name in files if _AFFECTS_CHECK(name) or name.rpartition("/")[2] in words]


def _limit_file_list(files: Sequence[str]) -> list[str]:
    """So many names as a row can hold; the last one says how many more there are."""
    more = [f"… and {len(files) - MAX_LISTED_FILES} more"] if len(files) > MAX_LISTED_FILES else []
    return [*files[:MAX_LISTED_FILES], *more]


def _encode_metadata(metadata: dict[str, Any]) -> str:
    """As JSON; names of files need not be UTF-8."""
    return canonical.encode(_replace_surrogates(metadata)).decode()


def _replace_surrogates(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode(errors="replace").decode()
    if isinstance(value, dict):
        return {name: _replace_surrogates(one) for name, one in value.items()}
    return [_replace_surrogates(one) for one in value] if isinstance(value, list) else value

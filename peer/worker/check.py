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
from peer.core.rows import one_line
from peer.storage.paths import write_private
from peer.tasks import parcels, workspace
from peer.tasks.fetching import RESULT
from peer.tasks.guests import short
from peer.tasks.queue import PACKED, is_for_agents
from peer.tasks.read_only import ChangeRefusedError
from peer.worker.attempt import Attempt, listen
from peer.worker.outcome import Outcome
from protocol import HOUR_MS, canonical, wire
from protocol.errors import SomaError, UsageError
from protocol.records import replace
from protocol.tasks import tries_max

lines_max, chars_max, files_max = 40, 4_000, 500
_WHOLE = "whole-result.txt"  # where a message has no room for it
check_ms_max = 2 * HOUR_MS
# Files that can decide what a check says.
_JUDGES = re.compile(
    r"(^|/)(\.github|\.gitlab|\.circleci|\.ci|tests?|spec|__tests__)/"
    r"|(^|/)(test|conftest|(GNU)?makefile|justfile|dockerfile|jenkinsfile|\.gitlab-ci|CMakeLists"
    r"|package(-lock)?\.json|pyproject|setup\.|tox\.|noxfile|pytest\.|Cargo\.|build\.|go\.mod|pom\."
    r"|meson\.build|jest\.|vitest\.|tsconfig)[^/]*$"
    r"|[._-](test|spec)s?\.\w+$|\.mk$",
    re.IGNORECASE,
).search


def judged(one: Attempt, work: Callable[[Attempt], Outcome]) -> Outcome:
    """What comes of an attempt, with what it made."""
    task = one.task
    try:
        parcels.unpack(one.peer, task)
        if task.options.repo and task.result is None:
            with one.confine_snapshot() as confine:
                workspace.prepare_workspace(one.peer, task, confine)
        one.prepare_inputs()
    except ChangeRefusedError as error:
        return _refuse_change(one, error)
    except (OSError, SomaError) as error:
        return Outcome(fault=str(error), for_good=isinstance(error, UsageError))
    # With a result its agent was done, and what comes now was interrupted.
    done = work(one) if task.result is None else Outcome(result=task.result, made=task.made)
    try:
        return _checked(one, done)
    except ChangeRefusedError as error:
        return done if done.fault else _refuse_change(one, error)
    except (OSError, SomaError) as error:
        return done if done.fault else Outcome(fault=one_line(str(error), 300))


def _refuse_change(attempt: Attempt, error: ChangeRefusedError) -> Outcome:
    """Return the work to the agent, and fail on the last try: the user must not accept it."""
    attempt.say(f"--- {error}")
    if attempt.task.tries + 1 >= tries_max:
        return Outcome(fault=str(error), for_good=True)
    return Outcome(refused=str(error))


def _checked(one: Attempt, done: Outcome) -> Outcome:
    task, made = one.task, canonical.decode(done.made.encode())
    if is_for_agents(one.peer, task.method):
        made.setdefault("sandbox", "unknown" if "by" in made else one.weakest_sandbox_mode())
    head = None
    files: Sequence[str] = ()
    if task.options.repo:
        if "by" in made:
            head = workspace.read_result(one.peer, task)
        else:
            with one.confine_snapshot() as confine:
                head = workspace.commit_workspace(one.peer, task, confine)
        files = head.changed_files
        made |= {"branch": head.branch, "commit": head.commit, "changed": _some(files)}
        if head.omitted:
            made["omitted"] = head.omitted
    if task.options.keeper:
        _pack(one, made, head, None if done.fault else done.result)
    if done.fault:
        return done
    done = replace(done, made=_text(made))
    if not task.options.check:
        return done
    with one.peer.home.transaction():
        one.peer.home.tasks.hand_in(task.id, task.attempt, done.result, done.made)
    one.say(f"--- {task.options.check}")
    with _open_check_directory(one, made) as (directory, git_directory):
        ended = _run(one, directory, git_directory)
    if isinstance(ended, Outcome):
        return ended
    code, said = ended
    made["check"] = {"status": code, "said": said, "judges": _some(judges(files, one))}
    made["check"]["sandbox"] = one.sandbox_mode
    if head is not None:
        made["check"]["tree"] = head.tree
    why = f"`{task.options.check}` ended with {code}" if code else ""
    return replace(done, made=_text(made), refused=why)


@contextmanager
def _open_check_directory(
    attempt: Attempt, made: Mapping[str, Any]
) -> Iterator[tuple[str, str | None]]:
    """Yield the directory in which the check runs, and its git directory if it has one."""
    if attempt.task.options.repo:
        with workspace.clone_for_check(attempt.peer, attempt.task) as clone:
            yield clone.directory, clone.git_directory
        return
    if "by" in made and "files" in made:
        # The check gets copies. In the result directory it could replace the files with links.
        delete_tree(attempt.workdir)
        shutil.copytree(os.path.join(attempt.folder, RESULT), attempt.workdir)
    yield attempt.workdir, None


def _pack(
    one: Attempt, made: dict[str, Any], head: workspace.TaskCommit | None, result: str | None
) -> None:  # fmt: skip
    """Have ready what goes back to whose task it is, also from who cannot go on."""
    folder, tasks = os.path.join(one.folder, RESULT), one.peer.home.tasks
    files = [os.path.join(folder, name) for name in made.get("files", ())]
    if result and short(result) != result:
        files.append(os.path.join(one.folder, _WHOLE))
        write_private(files[-1], result.encode())
    if head is not None:
        made["tree"] = head.tree
    packed = parcels.pack(one.peer, one.task, files)
    made[PACKED] = [wire.dump(file) for file in packed]
    with one.peer.home.transaction():
        tasks.hand_in(one.task.id, one.task.attempt, result, _text(made))


def _run(one: Attempt, directory: str, git_directory: str | None) -> tuple[int, str] | Outcome:
    """Exit status and last lines of the check; an outcome where it had to be ended."""
    last, clock = deque[str](maxlen=lines_max), one.peer.clock
    end = clock.monotonic_ms() + check_ms_max

    def hear(line: str) -> None:
        last.append(line.replace("\0", ""))  # a person reads it in one line
        one.say(line)

    def over() -> Outcome | None:
        if clock.monotonic_ms() > end:
            return Outcome(fault=f"its check did not end within {check_ms_max // HOUR_MS} hours")
        return one.over()

    with one.open_sandbox((), directory, git_directory) as sandbox:
        process = one.start_command(["sh", "-c", one.task.options.check], directory, sandbox)
        process.write("", last=True)
        return listen(process, hear, over) or (process.end(), "\n".join(last)[-chars_max:])


def judges(files: Sequence[str], one: Attempt) -> list[str]:
    """The changed files that have a say in the check: tests, build files, what it names."""
    words = set(re.findall(r"[\w.-]+", one.task.options.check))
    return [name for name in files if _JUDGES(name) or name.rpartition("/")[2] in words]


def _some(files: Sequence[str]) -> list[str]:
    """So many names as a row can hold; the last one says how many more there are."""
    more = [f"… and {len(files) - files_max} more"] if len(files) > files_max else []
    return [*files[:files_max], *more]


def _text(made: dict[str, Any]) -> str:
    """As JSON; names of files need not be UTF-8."""
    return canonical.encode(_plain(made)).decode()


def _plain(value: Any) -> Any:
    if isinstance(value, str):
        return value.encode(errors="replace").decode()
    if isinstance(value, dict):
        return {name: _plain(one) for name, one in value.items()}
    return [_plain(one) for one in value] if isinstance(value, list) else value

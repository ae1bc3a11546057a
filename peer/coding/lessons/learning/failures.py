"""Record failed shell commands, and recognise a later command as another attempt at one.

A repair often changes the command: `pytest` becomes `uv run pytest`, and `npm ci` becomes `pnpm
ci`. Commands are therefore compared by their leading words, without options and variables. The fast
hook imports this module, so it must stay light.
"""

from __future__ import annotations

import zlib

from peer.coding.lessons.triggers.errors import (
    build_error_pattern,
    find_error_line,
    has_error_sign,
)

TYPE_CHECKING = False  # Importing `typing` takes as long as importing SQLite.
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

_KEEP_MS = 7 * 24 * 3_600_000
_MAX_CUES = 200  # In one conversation.
_MAX_FINGERPRINTS_CHARS = 300
_MAX_LINE_CHARS = 2_000  # Far more than a trigger keeps, so no secret in that part is cut.
_MAX_PLAIN_LINES = 4  # In a longer output, a line without any sign of an error is probably data.
# An error that recurs was not repaired after all.
_RECORD_FAILURE = f"""
INSERT INTO lesson_cue SELECT ?1, ?2, ?3, ?4, 'failed', '', ?5
WHERE (SELECT count(*) FROM lesson_cue WHERE conversation = ?1) < {_MAX_CUES}
ON CONFLICT (conversation, digest) DO UPDATE SET state = 'failed', changed_at = ?5,
    commands = CASE WHEN length(commands) < {_MAX_FINGERPRINTS_CHARS}
        THEN commands || ',' || ?3 ELSE ?3 END
WHERE state IN ('failed', 'due')
"""
_MAX_COMMAND_CHARS = 4_000
_LEADING_WORDS = 3
_SEPARATORS = str.maketrans(dict.fromkeys(";&|()", "\n") | dict.fromkeys("'\"", " "))
_WRAPPERS = ("bash", "sh", "zsh", "env", "sudo", "time", "timeout", "exec")
# These commands only inspect or prepare, so their outcome says nothing about a repair.
_AUXILIARY_COMMANDS = frozenset(
    """
    . [ awk cat cd chmod command cp cut diff done echo exit export fi file find grep head less ls
    man mkdir mv nl printf pwd rg rm sed set sleep sort source stat tail tee test touch tr true type
    uniq wc which
    """.split()  # noqa: SIM905 - a literal would take one line for each name
)


def identify_conversation(payload: Mapping[str, object]) -> str:
    """Return the key of a hook call's cues. It survives a compaction."""
    return ascii((payload.get("session_id"), payload.get("agent_id")))


def record_failure(
    write: Callable[..., object], conversation: str, command: str, output: str, now_ms: int
) -> None:
    """Store a failed command if it has a recognisable error, and delete old cues.

    Args:
        write: Runs an SQL statement with its parameters.
        conversation: The result of `identify_conversation`.
        command: The command line.
        output: Its output, of which one line is kept in the home.
        now_ms: The wall-clock time.
    """
    fingerprint = fingerprint_command(command)
    line = fingerprint and find_error_line(output)[:_MAX_LINE_CHARS]
    if line and (has_error_sign(line) or output.strip().count("\n") < _MAX_PLAIN_LINES):
        line = line.encode(errors="replace").decode()
        digest = _hash_text(build_error_pattern(line))
        write("DELETE FROM lesson_cue WHERE changed_at < ?", now_ms - _KEEP_MS)
        write(_RECORD_FAILURE, conversation, digest, fingerprint, line, now_ms)


def _hash_text(text: str) -> str:
    return f"{zlib.crc32(text.encode(errors='replace')):x}"


def fingerprint_command(command: str) -> str:
    """Return the hashed leading words of a command line's last main step, or "" if it has none."""
    steps = _list_steps(command)
    return " ".join(steps[-1][:_LEADING_WORDS]) if steps else ""


def is_retry(command: str, fingerprints: str) -> bool:
    """Return whether a command line attempts the same as any of comma-separated fingerprints."""
    return any(
        set(failed) <= set(words)
        or words == failed[: len(words)]
        or (len(failed) > 1 and words[1:_LEADING_WORDS] == failed[1:])
        for words in _list_steps(command)
        for failed in filter(None, map(str.split, fingerprints.split(",")))
    )


def _list_steps(command: str) -> list[list[str]]:
    """Return the words of each main step. They are hashed, because they may include a secret."""
    steps = []
    script = command[:_MAX_COMMAND_CHARS].partition("<<")[0].replace("\\\n", " ")
    for step in script.translate(_SEPARATORS).splitlines():
        arguments = step.partition(">")[0].split()
        names = [
            argument.rstrip("/").rpartition("/")[2]
            for argument in arguments
            if not (argument.startswith("-") or argument.isdigit() or "=" in argument)
        ]
        words = [name for name in names if name not in _WRAPPERS]
        is_query = "--help" in arguments or "--version" in arguments
        # A project's script, such as `bin/test`, may have the name of an auxiliary command.
        if words and not is_query and words[0] not in _AUXILIARY_COMMANDS.intersection(arguments):
            steps.append(list(map(_hash_text, words)))
    return steps

"""The types and limits of agent runs that appear in messages between peers."""

from __future__ import annotations

from typing import Annotated, Final, Literal

from soma_protocol.records import record
from soma_protocol.wire import AddressText, AtMost, Matches

MAX_QUESTION_CHARS = 4_000
MAX_REFUSALS = 8
# A subject appears in suggested commands, so it has no quotes, wildcards or control characters.
REFUSAL_SUBJECT = r"[A-Za-z0-9/_][A-Za-z0-9 /._@+,:=\u00c0-\u052f\u3041-\ud7a3-]{0,199}"
POLICY_SUBJECT = "policy"  # Of a `private` refusal: everything that the sandbox withholds.

Level = Literal["light", "normal", "hard"]
LEVELS: Final[tuple[Level, ...]] = ("light", "normal", "hard")
# An agent's access: it may use only its task's folder, or do whatever local tasks may.
AccessLevel = Literal["folder", "own"]
RefusalKind = Literal[
    "host", "unreachable", "program", "port", "path", "read_only", "direct", "private"
]


@record(kw_only=True)
class Refusal:
    """A host, port, path or program that a task's command could not use.

    Attributes:
        kind: A refused `host`, an allowed but `unreachable` one, a missing `program`, a local
            `port`, a hidden `path`, a `read_only` one, a `direct` connection past the proxy, or a
            `private` path that should stay hidden.
        subject: Its name, number or absolute path.
        machine: The peer that ran the command.
        is_guess: Whether that peer has not checked that the path or port exists, or is meant.
    """

    kind: RefusalKind
    subject: Annotated[str, Matches(REFUSAL_SUBJECT, 200)]
    machine: AddressText
    is_guess: bool = False


Refusals = Annotated[tuple[Refusal, ...], AtMost(MAX_REFUSALS)]


def escalate_level(level: Level, failed_attempts: int) -> Level:
    """Raise a task's difficulty level by one step per failed attempt, up to `hard`."""
    return LEVELS[min(LEVELS.index(level) + failed_attempts, len(LEVELS) - 1)]

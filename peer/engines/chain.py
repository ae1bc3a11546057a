"""Try engines in order until one of them does the work, for a turn or for a task.

The caller lists the candidates, and runs each with an `EngineSupervisor`, which resumes its
session and records its usage. A run ends with the caller's outcome, or with an `EngineFailure`,
after which the next candidate takes over at once, with the same files and the remaining budget:

| Cause                                     | Cooldown | Next engine |
|-------------------------------------------|----------|-------------|
| A usage limit, an outage, a failed login  | Yes      | Yes         |
| The user's reserve of a subscription      | Derived  | Yes         |
| The program cannot start                  | No       | Yes         |
| The model gives no answer                 | No       | Yes         |
| Any other error, a stop, a spent budget   | No       | No          |

The host keeps the cooldowns, so all of its agents and tasks share them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Literal

from peer.engines.interface.engine import ErrorKind
from peer.engines.selection.candidate import Candidate
from peer.engines.selection.status import get_cooldown
from peer.engines.selection.usage_windows import get_reserve_pause
from peer.home.local_peer import LocalPeer
from soma_protocol.records import record


@record
class EngineFailure:
    """The reason why a candidate has left the work to the next one.

    Attributes:
        kind: The kind of its error, an earlier `cooldown`, the `reserve`, or `broken` if it cannot
            start.
        error: The explanation, without secrets.
        until_ms: The Unix time at which its pause ends, or 0 if it is not paused.
    """

    kind: ErrorKind | Literal["cooldown", "reserve", "broken"]
    error: str
    until_ms: int = 0


def run_chain[Outcome](
    host: LocalPeer,
    candidates: Mapping[Candidate, str],
    run: Callable[[Candidate], Outcome | EngineFailure],
    write_log: Callable[[str], None],
    *,
    has_backoff: bool = False,
) -> Outcome | dict[Candidate, EngineFailure]:
    """Run each candidate at most once, and return the first outcome, or else every failure.

    Args:
        host: The peer that owns the engines' logins.
        candidates: The candidates in order, each with the reason why it must not start, or "".
        run: Runs one of them.
        write_log: Appends a line to the log of the work.
        has_backoff: Whether the caller limits its own retries. If every candidate is in cooldown,
            they are then tried regardless, because the user may have fixed the cause.
    """
    ignores_cooldowns = has_backoff and all(
        obstacle or get_cooldown(host, *candidate) for candidate, obstacle in candidates.items()
    )
    failures: dict[Candidate, EngineFailure] = {}
    started = set[Candidate]()
    for candidate in [*candidates] * 2:  # A pause may end while a later candidate works.
        if candidate in started:
            continue
        result: Outcome | EngineFailure
        if obstacle := candidates[candidate]:
            result = EngineFailure("broken", obstacle)
        elif reserve := find_reserve(host, candidate.engine):
            result = reserve
        elif not ignores_cooldowns and (cooldown := get_cooldown(host, *candidate)):
            result = EngineFailure("cooldown", cooldown[1], cooldown[0])
        else:
            started.add(candidate)
            result = run(candidate)
        if not isinstance(result, EngineFailure):
            return result
        if result != failures.get(candidate):
            write_log(f"--- {candidate} is unavailable: {result.error}")
        failures[candidate] = result
    return failures


def find_reserve(host: LocalPeer, engine: str) -> EngineFailure | None:
    """Return a failure if the rest of an engine's subscription is kept for the user."""
    pause = get_reserve_pause(host, engine)
    return None if pause is None else EngineFailure("reserve", pause[1], pause[0])

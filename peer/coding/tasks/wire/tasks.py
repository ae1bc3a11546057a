"""The task state machine, the built-in methods, and the retry backoff.

A task is run for one peer, by a built-in method or by an agent. `TRANSITIONS` lists every allowed
state change. Callers ask `next_state` and commit the result, so an event that arrives too late
finds the task in another state and is ignored.
"""

from __future__ import annotations

import re
from typing import Final, Literal

State = Literal[
    "submitted",
    "waiting",
    "open",
    "running",
    "needs_input",
    "merging",
    "reviewing",
    "review",
    "done",
    "failed",
    "cancelled",
    "scheduled",
]
Event = Literal[
    "ready",
    "claimed",
    "released",
    "failed",
    "failed permanently",
    "done",
    "enqueued",
    "landed",
    "conflicted",
    "baseline pending",
    "baseline failed",
    "needs reviewer",
    "needs review",
    "asked",
    "answered",
    "accepted",
    "rejected",
    "refused",
    "cancelled",
    "retried",
    "merged",
]
# The product of a task in a repository: commits to merge, or only a text such as a review.
TaskKind = Literal["change", "report"]
# The reason why an attempt ended.
Outcome = Literal[
    "landed",
    "done",
    "question",
    "conflict",
    "check_failed",
    "rejected",
    "gave_up",
    "error",
    "declined",
    "lease_expired",
    "moved",  # A new term began, or a late result took its place.
    "cancelled",
]
# The reasons for a task's state on which programs act. Every other reason has the code "".
ReasonCode = Literal[
    "",
    "access_needed",  # A worker's owner must approve the repository's hosts or ports.
    "check_access_needed",  # The coordinator's owner must do so, for the baseline or the check.
    "check_blocked",  # The baseline or the check lacks something else, such as a sandbox.
    "engines_paused",  # A usage limit or a missing login has paused every suitable engine.
    "login_missing",  # The task needs a secret that only the submitting shell has.
    "engine_missing",  # No eligible peer offers the task's engine.
    "machine_fault",  # The worker handed the attempt back because its machine cannot work.
    "limit_exceeded",  # The attempt was stopped at a limit of its machine, and is not retried.
    "daily_budget",  # A daily budget is spent or reserved.
    "start_unconfirmed",  # The worker has yet to report whether it needs an approval.
    "result_sent",  # The local attempt's result or question was sent to the coordinator.
    "taking_back",  # Up to 0.7, a running handoff that was cancelled. It is no longer sent.
    "stopped",  # The user cancelled it without giving a reason.
]
# A reviewer's decision. `failed` means that the review did not finish.
Verdict = Literal["accept", "reject", "unclear", "failed"]
# An agent run has started, is working, has ended its turn, waits for a rate limit or halt to
# end, has exited, has been inactive for long, or has had its context compacted.
Lifecycle = Literal["warm", "busy", "idle", "paused", "dead", "stuck", "compacted"]

# A `waiting` task waits for its dependencies, a start time or a steward's approval. `submitted` is
# the state of a replica whose coordinator has not answered yet, so no event applies to it.
TRANSITIONS: Final[dict[tuple[State, Event], State]] = {
    ("waiting", "ready"): "open",
    ("open", "claimed"): "running",
    ("waiting", "claimed"): "running",  # An attempt of an earlier term continues.
    ("open", "released"): "waiting",  # A dependency is being run again.
    ("running", "released"): "waiting",  # Halted or rate-limited; not a failed attempt.
    ("running", "failed"): "waiting",  # It waits for the retry backoff.
    ("running", "failed permanently"): "failed",
    ("running", "done"): "done",
    ("running", "needs review"): "review",
    ("running", "enqueued"): "merging",  # The result has to be checked or landed.
    ("review", "enqueued"): "merging",  # It was accepted.
    ("done", "enqueued"): "merging",  # The integration branch is rebuilt.
    ("merging", "landed"): "done",
    ("merging", "done"): "done",  # There was nothing to land.
    ("merging", "needs review"): "review",
    ("merging", "conflicted"): "open",
    ("merging", "refused"): "open",  # The check failed.
    ("merging", "failed permanently"): "failed",
    ("merging", "cancelled"): "cancelled",
    ("merging", "failed"): "waiting",  # The result cannot be read.
    ("waiting", "baseline failed"): "needs_input",
    ("merging", "baseline failed"): "needs_input",  # The user's new commit is broken.
    ("needs_input", "enqueued"): "merging",  # A new baseline, or unfinished work was accepted.
    ("open", "baseline pending"): "waiting",
    ("done", "rejected"): "open",  # Only until the user has merged the task.
    ("done", "cancelled"): "cancelled",  # Likewise.
    ("running", "refused"): "open",  # The check failed, and the same agent continues.
    ("running", "asked"): "needs_input",  # Not a failed attempt; the slot and lease are free.
    ("needs_input", "answered"): "open",
    ("running", "needs reviewer"): "reviewing",  # Another agent reviews the result.
    ("merging", "needs reviewer"): "reviewing",
    ("reviewing", "enqueued"): "merging",  # It was accepted.
    ("reviewing", "accepted"): "done",
    ("reviewing", "rejected"): "open",
    ("reviewing", "needs review"): "review",  # The user has to decide.
    ("reviewing", "cancelled"): "cancelled",
    ("review", "accepted"): "done",
    ("review", "rejected"): "open",
    ("waiting", "cancelled"): "cancelled",
    ("open", "cancelled"): "cancelled",
    ("running", "cancelled"): "cancelled",
    ("needs_input", "cancelled"): "cancelled",
    ("review", "cancelled"): "cancelled",
    ("scheduled", "cancelled"): "cancelled",  # This ends a recurring task.
    ("failed", "cancelled"): "cancelled",  # The user dismisses the failure.
    ("waiting", "failed permanently"): "failed",  # A dependency can never finish.
    ("open", "failed permanently"): "failed",  # It cannot be assigned to any peer.
    ("failed", "retried"): "open",
    ("cancelled", "retried"): "open",
    ("waiting", "merged"): "done",  # Its pull request was merged during a correction.
    ("open", "merged"): "done",
    ("running", "merged"): "done",
    ("merging", "merged"): "done",
    ("reviewing", "merged"): "done",
    ("review", "merged"): "done",
    ("needs_input", "merged"): "done",
    ("failed", "merged"): "done",
}
# The outcome that an event gives to the current attempt, if that is still undecided.
EVENT_OUTCOMES: Final[dict[Event, Outcome]] = {
    "released": "declined",
    "failed": "error",
    "failed permanently": "error",
    "done": "done",
    "landed": "landed",
    "conflicted": "conflict",
    "refused": "check_failed",
    "asked": "question",
    "accepted": "done",
    "rejected": "rejected",
    "cancelled": "cancelled",
    "merged": "cancelled",
}
FINISHED_STATES: Final = ("done", "failed", "cancelled")
# In these states nothing more happens to a task until the user acts.
SETTLED_STATES: Final = (*FINISHED_STATES, "review", "needs_input")

# These methods need no agent. Users can define further methods as commands.
BUILTIN_METHODS: Final = ("noop", "echo", "sleep", "aggregate")
TEXTLESS_METHODS: Final = ("noop", "aggregate")
AGENT = "agent"
SHELL = "shell"
PLAN = "plan"  # An agent drafts a plan, which the user can accept.
# These methods reveal the home's private data, so they never run for other peers.
LOCAL_ONLY_METHODS: Final = ("aggregate",)
WORK_VERSION = 4  # The version of the task protocol that heartbeats announce.
MAX_ATTEMPTS = 3
RETRY_BACKOFF_MS: Final = (60_000, 300_000, 1_500_000)  # The last value repeats.
MAX_SUBTASK_DEPTH = 3
MAX_REVIEW_ROUNDS = 3  # If the last of these reviews rejects the result too, the user decides.

is_method_name = re.compile(r"[a-z0-9][a-z0-9_-]{0,63}").fullmatch
_SLEEP = re.compile(
    r"sleep (?:for )?(\d{1,6}) ?(s|seconds?|m|minutes?|h|hours?)?\.?", re.IGNORECASE
)
# Models often format the line as a heading or in bold.
_VERDICT_LINE = re.compile(
    r"[#*` ]*verdict[*` ]*:[*` ]*(accept|reject)[*`. ]*", re.IGNORECASE | re.ASCII
)
_SECONDS_PER_UNIT: Final = {"s": 1, "m": 60, "h": 3_600}


def next_state(state: State, event: Event) -> State | None:
    """Return a task's state after an event, or None if the event is not allowed in `state`."""
    return TRANSITIONS.get((state, event))


def infer_method(text: str) -> str:
    """Return the built-in method that a task text spells out, or else `agent`.

    Only exact forms match, such as `sleep 5 seconds`, `echo hello` and `noop`.
    """
    if _SLEEP.fullmatch(text.strip()):
        return "sleep"
    command, _, argument = text.strip().partition(" ")
    if command in ("echo", "noop") and bool(argument) == (command == "echo"):
        return command
    return AGENT


def parse_sleep_seconds(text: str) -> int | None:
    """Parse a sleep task's text, such as `sleep 2 minutes` or `5`, into seconds or None."""
    match = _SLEEP.fullmatch(text.strip()) or _SLEEP.fullmatch(f"sleep {text.strip()}")
    return int(match[1]) * _SECONDS_PER_UNIT[(match[2] or "s")[0].lower()] if match else None


def retry_backoff_ms(failed_attempts: int) -> int:
    """Return the delay before the next attempt, after at least one failed attempt."""
    return RETRY_BACKOFF_MS[min(failed_attempts, len(RETRY_BACKOFF_MS)) - 1]


def parse_verdict(result: str) -> tuple[Verdict, str]:
    """Split the result of a review into its verdict and its comments (REVIEW-2).

    The first line must be `VERDICT: accept` or `VERDICT: reject`. The verdict is `unclear` if it is
    neither, if a later line contradicts it, or if a result is rejected without comments.
    """
    lines = result.strip().splitlines() or [""]
    matches = [_VERDICT_LINE.fullmatch(line.strip()) for line in lines]
    words = {match[1].lower() for match in matches if match}
    comments = "\n".join(lines[1:]).strip()
    if matches[0] and words == {"accept"}:
        return "accept", comments
    if matches[0] and words == {"reject"} and comments:
        return "reject", comments
    return "unclear", result.strip()

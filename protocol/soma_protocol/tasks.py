"""Tasks: what may become of one, and what a text asks for. Pure, so that anybody can play it.

A task is something to be done for one peer: by a plain method, or by an agent. `NEXT` has every
change of state there is; whoever keeps tasks asks `after` and commits what it says. What is not in
the table does not happen: a result that comes too late finds its task in another state.
"""

from __future__ import annotations

import re
from typing import Final, Literal

State = Literal["waiting", "open", "running", "review", "done", "failed", "cancelled", "scheduled"]
Event = Literal[
    "ready",
    "claimed",
    "let go",
    "failed",
    "given up",
    "done",
    "handed in",
    "accepted",
    "returned",
    "refused",
    "cancelled",
    "retried",
    "given again",
]
Level = Literal["light", "normal", "hard"]
# How far an agent reaches: nothing but its answer, the files of its folder, or whatever my own may.
AccessLevel = Literal["answer", "folder", "own"]
# An agent has begun, works, has ended its turn, waits for a limit or a halt to end, is gone, has
# been silent for long, or has forgotten most of what it was told.
Lifecycle = Literal["warm", "busy", "idle", "paused", "dead", "stuck", "compacted"]

# What it waits for: tasks before it, a time, or a steward's yes.
TRANSITIONS: Final[dict[tuple[State, Event], State]] = {
    ("waiting", "ready"): "open",
    ("open", "claimed"): "running",
    ("waiting", "claimed"): "running",  # by a person, who need not wait
    ("open", "let go"): "waiting",  # what it waits for is done once more
    ("running", "let go"): "waiting",  # halted, or its engine rests: no failed try
    ("running", "failed"): "waiting",  # for the next try
    ("running", "given up"): "failed",
    ("running", "done"): "done",
    ("running", "handed in"): "review",  # a person looks at it first
    ("running", "refused"): "open",  # by its check: the same agent goes on
    ("review", "accepted"): "done",
    ("review", "returned"): "open",
    ("waiting", "cancelled"): "cancelled",
    ("open", "cancelled"): "cancelled",
    ("running", "cancelled"): "cancelled",
    ("review", "cancelled"): "cancelled",
    ("scheduled", "cancelled"): "cancelled",  # no more of what comes again and again
    ("failed", "cancelled"): "cancelled",  # a person has seen it
    ("waiting", "given up"): "failed",  # what it waits for will never be
    ("open", "given up"): "failed",  # it cannot be sent to anybody
    ("failed", "retried"): "open",
    ("cancelled", "retried"): "open",
    # Of somebody else, who wants more of it, or tries again with me.
    ("done", "given again"): "open",
    ("failed", "given again"): "open",
    ("cancelled", "given again"): "open",
}
FINISHED_STATES: Final = ("done", "failed", "cancelled")
LEVELS: Final[tuple[Level, ...]] = ("light", "normal", "hard")

# Plain methods run by themselves; an owner's programs are plain, too, and have names of their own.
BUILTIN_METHODS: Final = ("noop", "echo", "sleep", "aggregate", "report")
TEXTLESS_METHODS: Final = ("noop", "aggregate", "report")  # which need none
AGENT = "agent"
SHELL = "shell"
THINK = "think"
LOCAL_ONLY_METHODS: Final = (
    "aggregate",
    "report",
    THINK,
)  # they tell what a home knows, so never to others
MAX_ATTEMPTS = 3
RETRY_BACKOFF_MS: Final = (60_000, 300_000, 1_500_000)  # before the second, third and later tries
MAX_SUBTASK_DEPTH = 3  # tasks that tasks add

is_method_name = re.compile(r"[a-z0-9][a-z0-9_-]{0,39}").fullmatch  # of a method
_SLEEP = re.compile(
    r"sleep (?:for )?(\d{1,6}) ?(s|seconds?|m|minutes?|h|hours?)?\.?", re.IGNORECASE
)
_SECONDS_PER_UNIT: Final = {"s": 1, "m": 60, "h": 3_600}


def next_state(state: State, event: Event) -> State | None:
    """What a task becomes, or None: in this state that does not happen."""
    return TRANSITIONS.get((state, event))


def infer_method(text: str) -> str:
    """The method that a text names as a whole: `sleep 5 seconds`, `echo hello`, `noop`.

    Nothing is guessed: anything else is for an agent.
    """
    if _SLEEP.fullmatch(text.strip()):
        return "sleep"
    word, _, rest = text.strip().partition(" ")
    if word in ("echo", "noop") and bool(rest) == (word == "echo"):
        return word
    return AGENT


def parse_sleep_seconds(text: str) -> int | None:
    """How long `sleep 5 seconds`, or `5`, is to take; None where it does not say."""
    found = _SLEEP.fullmatch(text.strip()) or _SLEEP.fullmatch(f"sleep {text.strip()}")
    return int(found[1]) * _SECONDS_PER_UNIT[(found[2] or "s")[0].lower()] if found else None


def retry_backoff_ms(failed_attempts: int) -> int:
    """How long to wait after so many failed tries, at least 1."""
    return RETRY_BACKOFF_MS[min(failed_attempts, len(RETRY_BACKOFF_MS)) - 1]


def escalate_level(level: Level, failed_attempts: int) -> Level:
    """How able an agent must be after so many failed tries: each asks for the next level."""
    return LEVELS[min(LEVELS.index(level) + failed_attempts, len(LEVELS) - 1)]

"""A peer's own troubles: when the others are told of one, told again, and told that it is over.

Rules: one alert tells of a trouble; worse than was told is told at once; what is still open is told
again after each day, so many times at most; its end is told once. A trouble that comes back within
an hour is the same one, so its end counts only when it was not seen for so long: what comes and
goes floods nobody. Times are arguments, in ms that a home has lived. Not here: how troubles are
found, and who is told.
"""

from __future__ import annotations

import re
from typing import Final, Literal

from soma_protocol import DAY_MS, HOUR_MS, limits
from soma_protocol.messages import Severity
from soma_protocol.records import record

REMINDER_INTERVAL_MS: Final = DAY_MS
RESOLVE_AFTER_MS: Final = HOUR_MS
MAX_ALERTS: Final = 8  # the first time, and then seven times more
MAX_TEXT_CHARS: Final = 300
SEVERITY_RANK: Final[dict[Severity, int]] = {"info": 0, "warn": 1, "critical": 2}
_match_issue_key = re.compile(r"[a-z0-9][a-z0-9._/-]*\Z").match

AlertAction = Literal["tell", "worse", "again", "over", "wait"]


@record
class HealthIssue:
    """What a check found: `key` says which trouble it is, and stays the same while it lasts.

    `text` is told to everybody, `mend` (how to mend it) only to the peer's own people.
    """

    key: str
    severity: Severity
    text: str
    remedy: str = ""


@record
class IssueState:
    """A trouble as it is remembered: when it was last seen, and what was told of it.

    `worst` is the severity of which others know; `told_ms` None: nobody could be told yet.
    """

    last_seen_ms: int
    reported_severity: Severity = "info"
    last_alert_ms: int | None = None
    alert_count: int = 0


def validate_issue(issue: HealthIssue) -> HealthIssue:
    """The same with a text of one harmless line; ValueError where it is none."""
    if issue.severity not in ("warn", "critical"):
        raise ValueError(f"{issue.severity!r} is no severity of a trouble: warn or critical")
    if not _match_issue_key(issue.key) or len(issue.key) > limits.word_chars_max:
        raise ValueError(
            f"{issue.key[:80]!r} is no key: use a-z, digits and . _ / -, beginning with a"
            f" letter or digit; at most {limits.word_chars_max} of them"
        )
    text = sanitize_issue_text(issue.text)
    if not text:
        raise ValueError("a trouble without a text says nothing")
    return HealthIssue(issue.key, issue.severity, text, issue.remedy)


def sanitize_issue_text(text: str) -> str:
    """A text on one line, as long as one is told, with nothing in it that could not be seen."""
    line = " ".join(text.split())
    return "".join(c if c.isprintable() else "?" for c in line)[:MAX_TEXT_CHARS]


def next_alert_action(
    severity: Severity | None, state: IssueState | None, now_ms: int
) -> AlertAction:
    """What is to be told of a trouble that was found now, or (None) was not.

    `known` is None where nothing is remembered of it; then something was found.
    """
    if severity is None:
        return (
            "over" if state is None or now_ms - state.last_seen_ms >= RESOLVE_AFTER_MS else "wait"
        )
    if state is None or state.last_alert_ms is None:
        return "tell"
    if SEVERITY_RANK[severity] > SEVERITY_RANK[state.reported_severity]:
        return "worse"
    stale = now_ms - state.last_alert_ms >= REMINDER_INTERVAL_MS
    return "again" if stale and state.alert_count < MAX_ALERTS else "wait"

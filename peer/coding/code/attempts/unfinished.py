"""Decide whether the agent of a repository task has finished, or has only ended its turn.

A *shortfall* is the reason why a turn does not count as finished. The agent is reminded of it once
per attempt. After that, its last message becomes a question for the submitter, who can answer it or
accept the files as they are. Nothing here performs I/O.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal

from peer.coding.code.workspace.worktree import WorkspaceState
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import TaskAttempt
from peer.engines.wire import MAX_QUESTION_CHARS
from peer.home.untrusted import quote_untrusted
from soma_protocol.records import replace

Shortfall = Literal["no_change", "question", "cut_off", "stray_work"]

_HEADINGS: dict[Shortfall, str] = {
    "no_change": "The agent stopped without a new change.",
    "question": "The agent stopped without finishing.",
    "cut_off": "The agent was cut off before it finished.",
    "stray_work": "The result lacks the agent's work in: {}.",
}
_REMINDERS: dict[Shortfall, str] = {
    "no_change": "Your turn ended without a new change to the repository's files. Ignored files and"
    " those outside your working directory do not count.",
    "question": "Your turn ended with a question in plain text, which the submitter has not seen.",
    "cut_off": "Your turn was cut off, so your work may be incomplete.",
    "stray_work": "Only the files in your working directory are kept, and they may lack the work in"
    " the places below. Bring it into those files. If it is not needed, delete the place instead"
    " (`git branch -D`, `git stash drop`, `git worktree remove --force`, or for a detached commit"
    " `git reflog expire --expire=all HEAD`).\n{}",
}
_NEXT_STEPS = (
    "Continue if work remains. If you need a decision, ask the submitter as your instructions"
    " describe. If the task is complete or needs no change, finish as they describe, with your"
    " whole result."
)
_RETURNED_OUTCOMES = ("rejected", "question", "conflict", "gave_up")
_EXAMINED_CHARS = 4_000
_CODE = re.compile(r"```.*?```|`[^`\n]*`", re.DOTALL)
# Options and a closing courtesy often follow the question itself.
_TRAILING_PARAGRAPH = re.compile(
    r"(?i)[\s*_]*(?:[-*+•] |\(?\w[.):]\W|option\b|let me know|thank|once you|I(?:'ll| will)\b)"
)
_QUESTION = re.compile(
    r"(?im)[^\s?] ?\?+[*_)]*(?:\s|$)|[\uff1f\u061f]"
    r"|\bplease (?:confirm|clarify|advise|choose|specify)\b"
    r"|\b(?:let me know|tell me) (?:which|whether|how you)\b"
)


def find_shortfall(
    outcome: AttemptOutcome,
    state: WorkspaceState,
    earlier_attempts: Sequence[TaskAttempt],
    reminded_of: Shortfall | None = None,
) -> Shortfall | None:
    """Return why a turn's result must not count as finished, or None if it may.

    Args:
        outcome: The turn's result, with the metadata of the saved work.
        state: The checkout after that work was saved.
        earlier_attempts: The task's earlier attempts, oldest first.
        reminded_of: The shortfall of the previous turn, if this one follows a reminder.
    """
    if state.stray_work:
        return "stray_work"
    if outcome.error or outcome.ending == "cut_off":
        return "cut_off"
    # A result that has failed its check needs no rule here, because the check judges it again.
    returns_since_change = [
        attempt.outcome
        for attempt in earlier_attempts
        if attempt.outcome in _RETURNED_OUTCOMES and attempt.attempt >= state.changed_in_attempt
    ]
    if returns_since_change[-1:] == ["rejected"]:
        return "no_change"
    if outcome.ending == "finish":
        return None
    if returns_since_change or not outcome.metadata.changed:
        return "no_change"
    if reminded_of in ("question", "cut_off"):  # Only `finish` shows that the change is complete.
        return reminded_of
    return "question" if ends_in_question(outcome.result) else None


def ends_in_question(message: str) -> bool:
    """Return whether the last paragraph of a message, before any options, asks something."""
    prose = _CODE.sub("code", message)[-_EXAMINED_CHARS:].strip()
    for paragraph in reversed(re.split(r"\n\s*\n", prose)):
        if _QUESTION.search(paragraph):
            return True
        if not _TRAILING_PARAGRAPH.match(paragraph):
            break
    return False


def describe_reminder(shortfall: Shortfall, state: WorkspaceState) -> str:
    """Return the section of a prompt that asks an agent to continue, ask or finish."""
    return f"{_REMINDERS[shortfall].format(quote_untrusted(state.stray_work))}\n{_NEXT_STEPS}"


def combine_results(first: AttemptOutcome, second: AttemptOutcome) -> AttemptOutcome:
    """Return the outcome of a reminded agent, with its first message if that was the result.

    The result of a task without a change is its text, and a shorter second message such as "see
    above" must not replace it.
    """
    if second.metadata.changed or len(second.result) >= len(first.result):
        return second
    return replace(second, result=f"{first.result}\n\n{second.result}")


def build_question(
    shortfall: Shortfall, stray_work: str, turns: Sequence[AttemptOutcome]
) -> AttemptOutcome:
    """Return the outcome that gives the submitter the last message of each turn, oldest first."""
    # After a reminder, an agent often only refers to its previous message.
    messages = dict.fromkeys(
        f"Its next turn failed: {turn.error}" if turn.error else turn.result.strip()
        for turn in turns
    )
    question = "\n\n".join([_HEADINGS[shortfall].format(stray_work), *messages])
    if len(question) > MAX_QUESTION_CHARS:
        gap = "\n[… the task's log has the whole text …]\n"
        kept_chars = (MAX_QUESTION_CHARS - len(gap)) // 2
        question = f"{question[:kept_chars]}{gap}{question[-kept_chars:]}"
    metadata = replace(turns[-1].metadata, unfinished=shortfall)
    return AttemptOutcome(question=question, metadata=metadata)

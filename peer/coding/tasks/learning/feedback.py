"""Collect a task agent's feedback on insights, and publish it when the attempt ends (TRUST-3).

The ids of the insights in the agent's prompt and in its `recall` results are stored with the task,
and only those can be rated. The verdicts are stored too, so they survive a crash of the worker.
They are published whatever becomes of the result, but not for a submitter that the worker does not
trust: its task text could have told the agent what to report. Nor are they published for a private
task, such as that of an A2A client.

An agent that has not called the tool `finish` gives its feedback and lesson in its last message.
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import Task
from peer.coding.tasks.storage.store import TaskStore
from peer.home.local_peer import LocalPeer
from peer.knowledge.insights.beliefs import ID_CHARS
from peer.knowledge.insights.feedback import VERDICTS, record_feedback, split_ids
from peer.knowledge.reputation.scores import ReputationScorer
from peer.trust.policy import Action, classify, is_allowed
from soma_protocol.records import record, replace

_REPORT_LINE = re.compile(r"[*`\s]*(HELPED|OUTDATED|WRONG|FAILED|LESSON)[*`]*:[*`]*(.*)")
LESSON_PREFIX = "LESSON:"
_LESSON_LINE = re.compile(rf"[ *_`]{{0,4}}{LESSON_PREFIX}(?:\*\*|__)?\s*(.*)")
_MAX_TRAILING_LINES = 10  # A command's output includes whatever it logs before it exits.


@record
class ClosingReport:
    """The final output of an agent that did not call `finish`, split into its parts.

    Attributes:
        text: The output without the following lines at its end.
        helped: The text after `HELPED:`.
        wrong: The text after `WRONG:`.
        has_failed: Whether there was a line `FAILED:`. Its reason is the last line of `text`.
        outdated: The text after `OUTDATED:`.
    """

    text: str
    helped: str = ""
    wrong: str = ""
    has_failed: bool = False
    outdated: str = ""


def parse_closing_report(output: str) -> ClosingReport:
    """Split the report lines off the end of an agent's output. A `LESSON:` line is left in."""
    lines = output.rstrip().split("\n")
    lessons: list[str] = []
    values = dict.fromkeys(("HELPED", "OUTDATED", "WRONG", "FAILED"), "")
    while lines and ((match := _REPORT_LINE.fullmatch(lines[-1])) or not lines[-1].strip()):
        line = lines.pop()
        if match and match[1] == "LESSON":
            lessons.insert(0, line)
        elif match:
            values[match[1]] += f" {match[2]}"
    if not any(values.values()):
        return ClosingReport(output)
    failure = values["FAILED"].strip()
    # A test runner's summary, such as `FAILED: 0`, is not an agent's admission.
    has_failed = failure.strip(".").lower() not in ("", "0", "no", "none", "false")
    text = "\n".join([*lines, *([failure] if has_failed else lessons)])
    return ClosingReport(text, values["HELPED"], values["WRONG"], has_failed, values["OUTDATED"])


def record_shown_insights(peer: LocalPeer, task: Task, ids: Iterable[str]) -> None:
    """Remember that a task's agent has seen the insights with these ids or id prefixes."""
    if prefixes := [item_id[:ID_CHARS] for item_id in ids]:
        with peer.home.db.atomic():
            peer.home[TaskStore].add_shown_insights(task, prefixes)


def store_verdicts(
    peer: LocalPeer, task: Task, helped: str, wrong: str, outdated: str = ""
) -> list[str]:
    """Store an agent's verdicts for `publish_verdicts`.

    Args:
        peer: The worker.
        task: The running task.
        helped: The ids of the insights that helped, in any punctuation.
        wrong: The ids of those that were wrong. It takes precedence over the others.
        outdated: The ids of those whose facts have changed. It takes precedence over `helped`.

    Returns:
        The ids that were ignored because the agent has not been shown them.
    """
    reports = {"helped": helped, "outdated": outdated, "wrong": wrong}
    verdicts = {prefix: verdict for verdict, ids in reports.items() for prefix in split_ids(ids)}
    with peer.home.db.atomic():
        return [
            item_id
            for item_id, verdict in verdicts.items()
            if not peer.home[TaskStore].set_insight_verdict(task, item_id[:ID_CHARS], verdict)
        ]


def publish_verdicts(peer: LocalPeer, task: Task) -> None:
    """Publish the stored verdicts of a task's agent. Repeating the call publishes nothing more."""
    verdicts = peer.home[TaskStore].get_insight_verdicts(task)
    if not verdicts or task.origin.no_lesson:
        return
    instructors = _list_instructors(peer, task)
    parties = task.origin.parties | {classify(peer, address) for address in instructors}
    scorer = ReputationScorer(peer.home, peer.address)
    if is_allowed(Action.PUBLISH_RATING, parties) and not any(
        map(scorer.is_discredited, instructors)
    ):
        ids = {name: [key for key in verdicts if verdicts[key] == name] for name in VERDICTS}
        record_feedback(peer, ids["helped"], ids["wrong"], ids["outdated"])


def _list_instructors(peer: LocalPeer, task: Task) -> set[str]:
    """Return the addresses of the other peers whose words a task's agent acts on."""
    ancestry = peer.home[TaskStore].list_ancestry(task)
    addresses = {address for entry in ancestry for address in (entry.submitter, entry.coordinator)}
    return addresses - {""}


def extract_lesson(outcome: AttemptOutcome) -> AttemptOutcome:
    """Move a line `LESSON: TEXT` near the end of a result into the metadata.

    The line stays in the result if there is nothing else.
    """
    lines = outcome.result.rstrip().split("\n")
    for index in reversed(range(len(lines))[-_MAX_TRAILING_LINES:]):
        if match := _LESSON_LINE.match(lines[index]):
            result = "\n".join(lines[:index] + lines[index + 1 :]).strip() or outcome.result
            metadata = replace(outcome.metadata, learned=match[1].strip())
            return replace(outcome, result=result, metadata=metadata)
    return outcome

"""Send steward mailboxes the critical problems.

Each topic is sent to each mailbox once. While it stays open it is repeated once a day (by the
home's monotonic age), up to `MAX_REPORTS` times, and its resolution is sent once. A mailbox sends
nothing to itself. Broadcast alerts are not escalated, because every mailbox receives them from
their author. An agent leaves the problems that every member finds to its host.

A paused or halted peer sends nothing, and all messages respect the hourly rate limit on automatic
messages.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage.governance.escalations import SentEscalation
from peer.home.storage.problems import Problem
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import is_within_auto_send_limit
from peer.trust.governance.secret_screening import screen_body
from soma_protocol import DAY_MS, canonical, limits
from soma_protocol.messages import (
    Alert,
    Attachment,
    Body,
    Escalation,
    Item,
    ItemHead,
    build_item,
)
from soma_protocol.page import ALL

REMINDER_INTERVAL_MS = DAY_MS
MAX_REPORTS = 8  # The first report and seven reminders.
MAX_TEXT_CHARS = 4_000
MAX_ESCALATIONS_PER_REMOTE_PEER = 3  # The oldest open problems of each peer are chosen.
# Every member that reads the shared folder finds these by itself.
_COMMON_PROBLEMS: frozenset[str] = frozenset(
    (
        "conflicting_documents",
        "conflicting_root",
        "document_quota",
        "ended_epoch",
        "git_history",
        "junk_files",
        "relocation",
        "root_expiry",
        "withheld_document",
        "withheld_overflow",
    )
)


def send_escalations(peer: LocalPeer) -> None:
    """Queue all due reports for the stewards."""
    with peer.home.transaction(durable=False):
        _resolve_former_member_problems(peer)
        for mailbox, body, report in list(_find_due_escalations(peer)):
            _send_escalation(peer, mailbox, body, report)


DueEscalation = tuple[str, Escalation, SentEscalation]


def _find_due_escalations(peer: LocalPeer) -> Iterator[DueEscalation]:
    """Yield the mailbox, the message and the bookkeeping record of each escalation that is due."""
    mailboxes = [peer.full_address(name) for name in get_authorization(peer).mailboxes]
    sent = {(entry.key, entry.mailbox): entry for entry in peer.home.escalations.list_sent()}
    if not mailboxes and not sent:
        return
    problems = list(filter(_needs_escalation, peer.home.problems.list_open()))
    if problems and is_agent_home(peer.home):
        problems = [problem for problem in problems if problem.kind not in _COMMON_PROBLEMS]
    problems = [problem for problem in problems if not _is_agents_alert(peer, problem)]
    for problem in _select_problems(problems):
        for mailbox in mailboxes:
            previous = sent.pop((problem.key, mailbox), None)
            count = _next_report_number(peer, problem, previous)
            if count and (previous is not None or not _is_published_alert(peer, problem)):
                body = _build_escalation(problem, count)
                report = SentEscalation(problem.key, mailbox, problem.since_ms, peer.age_ms, count)
                yield mailbox, body, report
    # A problem that was displaced by others from the same peer is still open.
    open_keys = {problem.key for problem in problems}
    for report in [entry for entry in sent.values() if entry.key not in open_keys]:
        text = "resolved: the problem reported earlier no longer needs attention"
        body = Escalation(
            key=_to_printable_line(report.key),
            text=text,
            report_count=report.report_count,
            resolved=True,
        )
        yield report.mailbox, body, report


def _needs_escalation(problem: Problem) -> bool:
    """Return whether a problem is critical, and the mailboxes do not open it by themselves."""
    is_published = problem.kind == "health_check" and problem.item is not None
    return problem.severity == "critical" and not is_published


def _select_problems(problems: list[Problem]) -> list[Problem]:
    """Return all local problems, then the first few from each other peer in turn.

    The limit per peer keeps one noisy peer from crowding out the rest.
    """
    count_by_author: Counter[str] = Counter()
    rounds = {}
    for problem in problems:
        count_by_author[problem.author] += bool(problem.author)
        if count_by_author[problem.author] <= MAX_ESCALATIONS_PER_REMOTE_PEER:
            rounds[problem] = count_by_author[problem.author]
    return sorted(rounds, key=lambda problem: rounds[problem])


def _resolve_former_member_problems(peer: LocalPeer) -> None:
    """Resolve the problems raised by peers of this cluster that are no longer active members."""
    auth = get_authorization(peer)
    local_suffix = f"@{peer.identity.cluster}"
    for problem in peer.home.problems.list_open():
        if problem.author.endswith(local_suffix) and not auth.admits(problem.author):
            peer.home.problems.resolve(
                problem.kind, peer.clock.wall_ms(), problem.subject, problem.author
            )


def _next_report_number(peer: LocalPeer, problem: Problem, previous: SentEscalation | None) -> int:
    """Return the 1-based number of the report to send now, or 0 if none is due."""
    if previous is None or previous.since_ms != problem.since_ms:
        return 1
    is_due = (
        peer.age_ms - previous.last_sent_ms >= REMINDER_INTERVAL_MS
        and previous.report_count < MAX_REPORTS
    )
    return previous.report_count + 1 if is_due else 0


def _is_published_alert(peer: LocalPeer, problem: Problem) -> bool:
    """Return whether a problem stems from a broadcast alert, which the mailboxes also received."""
    store = peer.home.escalations
    return problem.kind == "message" and store.has_item(problem.subject, Alert.kind, ALL)


def _is_agents_alert(peer: LocalPeer, problem: Problem) -> bool:
    """Return whether a problem stems from an alert of an agent, which has chosen its readers."""
    name = peer.short_name(problem.author) if problem.kind == "message" else ""
    return bool(name and get_authorization(peer).get_host(name))


def _build_escalation(problem: Problem, count: int) -> Escalation:
    """Convert a problem to an escalation message, truncating long texts."""
    # Only a person reads an escalation, so it may quote any peer.
    text = problem.text if isinstance(problem.text, str) else problem.text.reveal()
    return Escalation(
        key=_to_printable_line(problem.key),
        text=text[:MAX_TEXT_CHARS],
        remedy=problem.remedy[:MAX_TEXT_CHARS],
        severity=problem.severity,
        report_count=count,
    )


def _to_printable_line(text: str) -> str:
    """Replace unprintable characters and truncate the text to the protocol's line limit."""
    return "".join(char if char.isprintable() else "?" for char in text)[: limits.line_chars_max]


def _send_escalation(
    peer: LocalPeer, mailbox: str, body: Escalation, report: SentEscalation
) -> None:
    """Queue one escalation and record it, unless the rate limit is reached."""
    if peer.short_name(mailbox) in get_authorization(peer).mailboxes:
        if not is_within_auto_send_limit(peer, mailbox):
            return  # The next tick retries.
        item = compose_automatic(peer, body)
        peer.home.sent.add([item], mailbox, peer.clock.wall_ms())
    if body.resolved:
        peer.home.escalations.delete_sent(report.key, mailbox)
    else:
        peer.home.escalations.record_sent(report)


def compose_automatic(
    peer: LocalPeer,
    body: Body,
    priority: int = 1,
    attachments: tuple[Attachment, ...] = (),
    to_person: str = "",
) -> Item:
    """Build a system-generated message that is not a reply to any other message.

    Args:
        peer: The local peer, which becomes the author.
        body: The content of the item.
        priority: The delivery priority. The default, meant for messages to stewards, is above that
            of ordinary items.
        attachments: The files that the item refers to.
        to_person: The invited person for whom it is meant, if any.
    """
    head = ItemHead(
        author=peer.address,
        kind=body.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=peer.clock.wall_ms(),
        auto=True,
        priority=priority,
        attachments=attachments,
        to_person=to_person or None,
    )
    return build_item(head, screen_body(peer, body, is_automatic=True))

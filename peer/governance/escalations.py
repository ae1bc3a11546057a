"""Telling stewards: what only a person can mend, what needs a yes, and what policy wants told.

Rules: each matter is told once to each mailbox, again when it is still open after a day of this
home's life, at most so many times, and its end once. A mailbox tells itself nothing. What was
published as an alert every mailbox hears from its author. A peer that is paused or halted tells
nothing, and nobody more than the hourly bound of automatic messages allows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.core.context import Context
from peer.governance import approval_requests
from peer.governance.authorization import get_authorization
from peer.governance.policy import is_within_auto_send_limit
from peer.storage.escalations import SentEscalation
from peer.storage.notices import StoredNotice
from soma_protocol import DAY_MS, limits
from soma_protocol.messages import Alert, Digest, Escalation
from soma_protocol.page import ALL

REMINDER_INTERVAL_MS = DAY_MS
MAX_REPORTS = 8  # the first time, and then seven times more
MAX_TEXT_CHARS = 4_000
MAX_ESCALATIONS_PER_REMOTE_PEER = 3  # troubles of one other peer, the oldest that are open
_VERDICT_SUFFIXES = {"notice": "", "forbidden": ", refused: forbidden"}


def send_escalations(peer: Context) -> None:
    """Write whatever stewards are to hear now, and let what they decided have its effect."""
    with peer.home.transaction(durable=False):
        _resolve_former_member_notices(peer)
        approval_requests.report_unanswered(peer)
        told = list(_find_due_escalations(peer))
        approval_requests.apply_decisions(peer)
        approval_requests.expire_requests(peer)
        approval_requests.send_approval_requests(peer)
        for mailbox, body, report in told:
            _send_escalation(peer, mailbox, body, report)
        _send_digest(peer)


DueEscalation = tuple[str, Escalation, SentEscalation]


def _find_due_escalations(peer: Context) -> Iterator[DueEscalation]:
    """(mailbox, what it is told, what is remembered of that) of everything that is due."""
    mailboxes = [peer.full_address(name) for name in get_authorization(peer).mailboxes]
    known = {(one.key, one.mailbox): one for one in peer.home.escalations.list_sent()}
    if not mailboxes and not known:
        return
    for concern in _select_notices(peer):
        for mailbox in mailboxes:
            before = known.pop((concern.key, mailbox), None)
            times = _next_report_number(peer, concern, before)
            if times and (before is not None or not _is_published_alert(peer, concern)):
                body = _build_escalation(concern, times)
                report = SentEscalation(concern.key, mailbox, concern.since_ms, peer.age_ms, times)
                yield mailbox, body, report
    # What is open is not over, though newer words may have taken its place among the few.
    open_ = {one.key for one in peer.home.notices.list_open() if one.level == "human"}
    for report in [one for one in known.values() if one.key not in open_]:
        text = "it is over: what was told before needs nobody any more"
        body = Escalation(
            key=_to_printable_line(report.key), text=text, times=report.times, over=True
        )
        yield report.mailbox, body, report


def _select_notices(peer: Context) -> list[StoredNotice]:
    """What only a person can mend: my own troubles, then those of others, a few of each.

    Whoever alarms me without end takes neither my room nor that of others.
    """
    open_ = [one for one in peer.home.notices.list_open() if one.level == "human"]
    places: Counter[str] = Counter()
    theirs = []
    for one in [one for one in open_ if one.author is not None]:
        assert one.author is not None
        theirs.append((places[one.author], one.since_ms, one.key, one))
        places[one.author] += 1
    few = [one for place, _, _, one in sorted(theirs) if place < MAX_ESCALATIONS_PER_REMOTE_PEER]
    return [*(one for one in open_ if one.author is None), *few]


def _resolve_former_member_notices(peer: Context) -> None:
    """What somebody told who is no member with a good key any more is over."""
    holds = get_authorization(peer)
    own = f"@{peer.identity.cluster}"
    for one in peer.home.notices.list_open():
        if one.author is not None and one.author.endswith(own) and not holds.admits(one.author):
            peer.home.notices.resolve(one.key, peer.clock.wall_ms())


def _next_report_number(
    peer: Context, notice: StoredNotice, previous: SentEscalation | None
) -> int:
    """How often it will have been told when it is told now; 0: it is not to be told now."""
    if previous is None or previous.since_ms != notice.since_ms:
        return 1
    due = peer.age_ms - previous.last_ms >= REMINDER_INTERVAL_MS and previous.times < MAX_REPORTS
    return previous.times + 1 if due else 0


def _is_published_alert(peer: Context, notice: StoredNotice) -> bool:
    """Whether it is an alert that its author told everybody, also the mailboxes."""
    if not notice.key.startswith("item:"):
        return False
    return peer.home.escalations.has_item(notice.key.rpartition(":")[2], Alert.kind, ALL)


def _build_escalation(notice: StoredNotice, times: int) -> Escalation:
    return Escalation(
        key=_to_printable_line(notice.key),
        text=notice.text[:MAX_TEXT_CHARS],
        mend=notice.fix[:MAX_TEXT_CHARS],
        level=notice.level,
        times=times,
    )


def _to_printable_line(text: str) -> str:
    return "".join(c if c.isprintable() else "?" for c in text)[: limits.line_chars_max]


def _send_escalation(peer: Context, mailbox: str, body: Escalation, report: SentEscalation) -> None:
    if peer.short_name(mailbox) in get_authorization(peer).mailboxes:
        if not is_within_auto_send_limit(peer, mailbox):
            return  # the next tick tells it
        item = approval_requests.compose_automatic(peer, body)
        peer.home.sent.add([item], mailbox, peer.clock.wall_ms())
    if body.over:
        peer.home.escalations.delete_sent(report.key, mailbox)
    else:
        peer.home.escalations.record_sent(report)


def _send_digest(peer: Context) -> None:
    """Once a day what was done with notice, or refused, to every mailbox."""
    if not peer.home.approvals.list_action_counts() or (
        peer.age_ms - peer.home.state.get_int("digest_ms") < DAY_MS
    ):
        return
    mailboxes = [peer.full_address(name) for name in get_authorization(peer).mailboxes]
    if not mailboxes or not all(is_within_auto_send_limit(peer, mailbox) for mailbox in mailboxes):
        return
    body = Digest(lines=tuple(format_digest_lines(peer))[: limits.digest_lines_max])
    for mailbox in mailboxes:
        item = approval_requests.compose_automatic(peer, body)
        peer.home.sent.add([item], mailbox, peer.clock.wall_ms())
    peer.home.approvals.clear_action_counts()
    peer.home.state.put("digest_ms", peer.age_ms)


def format_digest_lines(peer: Context) -> list[str]:
    """What the next digest says so far."""
    return [
        f"{times} × {effect} {kind}".rstrip() + _VERDICT_SUFFIXES.get(verdict, f", {verdict}")
        for verdict, effect, kind, times in peer.home.approvals.list_action_counts()
    ]

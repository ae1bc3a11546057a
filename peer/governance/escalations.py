"""Send steward mailboxes the notices that need a human, approval requests and daily digests.

Each topic is sent to each mailbox once. While it stays open it is repeated once a day (by the
home's monotonic age), up to `MAX_REPORTS` times, and its resolution is sent once. A mailbox sends
nothing to itself. Broadcast alerts are not escalated, because every mailbox receives them from
their author.

A paused or halted peer sends nothing, and all messages respect the hourly rate limit on automatic
messages.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from peer.core.local_peer import LocalPeer
from peer.governance import approval_requests
from peer.governance.authorization import get_authorization
from peer.governance.policy import is_within_auto_send_limit
from peer.storage.governance.escalations import SentEscalation
from peer.storage.notices import StoredNotice
from soma_protocol import DAY_MS, limits
from soma_protocol.messages import Alert, Digest, Escalation
from soma_protocol.page import ALL

REMINDER_INTERVAL_MS = DAY_MS
MAX_REPORTS = 8  # The first report and seven reminders.
MAX_TEXT_CHARS = 4_000
MAX_ESCALATIONS_PER_REMOTE_PEER = 3  # The oldest open notices of each peer are chosen.
# Every mailbox opens the notices with this prefix by itself, so they are never escalated.
CLUSTER_BUDGET_KEY_PREFIX = "cluster-budget:"
_VERDICT_SUFFIXES = {"notice": "", "forbidden": ", blocked by policy"}


def send_escalations(peer: LocalPeer) -> None:
    """Queue all due reports and requests for the stewards, and apply their new decisions."""
    with peer.home.transaction(durable=False):
        _resolve_former_member_notices(peer)
        approval_requests.report_unanswered(peer)
        due = list(_find_due_escalations(peer))
        approval_requests.apply_decisions(peer)
        approval_requests.expire_requests(peer)
        approval_requests.send_approval_requests(peer)
        for mailbox, body, report in due:
            _send_escalation(peer, mailbox, body, report)
        _send_digest(peer)


DueEscalation = tuple[str, Escalation, SentEscalation]


def _find_due_escalations(peer: LocalPeer) -> Iterator[DueEscalation]:
    """Yield the mailbox, the message and the bookkeeping record of each escalation that is due."""
    mailboxes = [peer.full_address(name) for name in get_authorization(peer).mailboxes]
    sent = {(entry.key, entry.mailbox): entry for entry in peer.home.escalations.list_sent()}
    if not mailboxes and not sent:
        return
    for notice in _select_notices(peer):
        for mailbox in mailboxes:
            previous = sent.pop((notice.key, mailbox), None)
            times = _next_report_number(peer, notice, previous)
            if times and (previous is not None or not _is_published_alert(peer, notice)):
                body = _build_escalation(notice, times)
                report = SentEscalation(notice.key, mailbox, notice.since_ms, peer.age_ms, times)
                yield mailbox, body, report
    # A notice that was displaced by others from the same peer is still open.
    open_keys = {entry.key for entry in peer.home.notices.list_open() if entry.level == "human"}
    for report in [entry for entry in sent.values() if entry.key not in open_keys]:
        text = "resolved: the problem reported earlier no longer needs attention"
        body = Escalation(
            key=_to_printable_line(report.key), text=text, times=report.times, over=True
        )
        yield report.mailbox, body, report


def _select_notices(peer: LocalPeer) -> list[StoredNotice]:
    """Return the notices that need a human: all local ones, then a few from each other peer.

    The limit per peer keeps one noisy peer from crowding out the rest.
    """
    notices = [
        notice
        for notice in peer.home.notices.list_open()
        if notice.level == "human" and not notice.key.startswith(CLUSTER_BUDGET_KEY_PREFIX)
    ]
    count_by_author: Counter[str] = Counter()
    remote = []
    for notice in [notice for notice in notices if notice.author is not None]:
        assert notice.author is not None
        remote.append((count_by_author[notice.author], notice.since_ms, notice.key, notice))
        count_by_author[notice.author] += 1
    selected = [
        notice
        for position, _, _, notice in sorted(remote)
        if position < MAX_ESCALATIONS_PER_REMOTE_PEER
    ]
    return [*(notice for notice in notices if notice.author is None), *selected]


def _resolve_former_member_notices(peer: LocalPeer) -> None:
    """Resolve the notices raised by peers of this cluster that are no longer active members."""
    auth = get_authorization(peer)
    local_suffix = f"@{peer.identity.cluster}"
    for notice in peer.home.notices.list_open():
        if (
            notice.author is not None
            and notice.author.endswith(local_suffix)
            and not auth.admits(notice.author)
        ):
            peer.home.notices.resolve(notice.key, peer.clock.wall_ms())


def _next_report_number(
    peer: LocalPeer, notice: StoredNotice, previous: SentEscalation | None
) -> int:
    """Return the 1-based number of the report to send now, or 0 if none is due."""
    if previous is None or previous.since_ms != notice.since_ms:
        return 1
    is_due = peer.age_ms - previous.last_ms >= REMINDER_INTERVAL_MS and previous.times < MAX_REPORTS
    return previous.times + 1 if is_due else 0


def _is_published_alert(peer: LocalPeer, notice: StoredNotice) -> bool:
    """Return whether a notice stems from a broadcast alert, which the mailboxes also received."""
    if not notice.key.startswith("item:"):
        return False
    return peer.home.escalations.has_item(notice.key.rpartition(":")[2], Alert.kind, ALL)


def _build_escalation(notice: StoredNotice, times: int) -> Escalation:
    """Convert a notice to an escalation message, truncating long texts."""
    return Escalation(
        key=_to_printable_line(notice.key),
        text=notice.text[:MAX_TEXT_CHARS],
        mend=notice.fix[:MAX_TEXT_CHARS],
        level=notice.level,
        times=times,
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
        item = approval_requests.compose_automatic(peer, body)
        peer.home.sent.add([item], mailbox, peer.clock.wall_ms())
    if body.over:
        peer.home.escalations.delete_sent(report.key, mailbox)
    else:
        peer.home.escalations.record_sent(report)


def _send_digest(peer: LocalPeer) -> None:
    """Send every mailbox a daily count of the actions that policy reported or blocked."""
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


def format_digest_lines(peer: LocalPeer) -> list[str]:
    """Return the lines of the stewards' daily summary: counts of reported and blocked actions."""
    return [
        f"{times} × {effect} {kind}".rstrip() + _VERDICT_SUFFIXES.get(verdict, f", {verdict}")
        for verdict, effect, kind, times in peer.home.approvals.list_action_counts()
    ]

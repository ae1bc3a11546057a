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
from peer.governance import approvals
from peer.governance.in_force import authorization
from peer.governance.policy import has_room
from peer.storage.concerns import Concern
from peer.storage.escalations import Report
from protocol import DAY_MS, limits
from protocol.messages import Alert, Digest, Escalation
from protocol.page import ALL

again_ms = DAY_MS
times_max = 8  # the first time, and then seven times more
text_chars_max = 4_000
others_told_max = 3  # troubles of one other peer, the oldest that are open
_SIGNS = {"notice": "", "forbidden": ", refused: forbidden"}


def escalate(peer: Context) -> None:
    """Write whatever stewards are to hear now, and let what they decided have its effect."""
    with peer.home.transaction(durable=False):
        _forget_strangers(peer)
        approvals.report_unanswered(peer)
        told = list(_escalations(peer))
        approvals.apply_decisions(peer)
        approvals.expire_requests(peer)
        approvals.send_requests(peer)
        for mailbox, body, report in told:
            _send_escalation(peer, mailbox, body, report)
        _send_digest(peer)


Told = tuple[str, Escalation, Report]


def _escalations(peer: Context) -> Iterator[Told]:
    """(mailbox, what it is told, what is remembered of that) of everything that is due."""
    mailboxes = [peer.full(name) for name in authorization(peer).mailboxes]
    known = {(one.key, one.mailbox): one for one in peer.home.escalations.reports()}
    if not mailboxes and not known:
        return
    for concern in _to_be_told(peer):
        for mailbox in mailboxes:
            before = known.pop((concern.key, mailbox), None)
            times = _times_due(peer, concern, before)
            if times and (before is not None or not _is_published(peer, concern)):
                body = _body(concern, times)
                report = Report(concern.key, mailbox, concern.since, peer.lived_ms, times)
                yield mailbox, body, report
    # What is open is not over, though newer words may have taken its place among the few.
    open_ = {one.key for one in peer.home.concerns.all() if one.level == "human"}
    for report in [one for one in known.values() if one.key not in open_]:
        text = "it is over: what was told before needs nobody any more"
        body = Escalation(key=_line(report.key), text=text, times=report.times, over=True)
        yield report.mailbox, body, report


def _to_be_told(peer: Context) -> list[Concern]:
    """What only a person can mend: my own troubles, then those of others, a few of each.

    Whoever alarms me without end takes neither my room nor that of others.
    """
    open_ = [one for one in peer.home.concerns.all() if one.level == "human"]
    places: Counter[str] = Counter()
    theirs = []
    for one in [one for one in open_ if one.author is not None]:
        assert one.author is not None
        theirs.append((places[one.author], one.since, one.key, one))
        places[one.author] += 1
    few = [one for place, _, _, one in sorted(theirs) if place < others_told_max]
    return [*(one for one in open_ if one.author is None), *few]


def _forget_strangers(peer: Context) -> None:
    """What somebody told who is no member with a good key any more is over."""
    holds, own = authorization(peer), f"@{peer.identity.cluster}"
    for one in peer.home.concerns.all():
        if one.author is not None and one.author.endswith(own) and not holds.admits(one.author):
            peer.home.concerns.resolve(one.key, peer.clock.wall_ms())


def _times_due(peer: Context, concern: Concern, before: Report | None) -> int:
    """How often it will have been told when it is told now; 0: it is not to be told now."""
    if before is None or before.since != concern.since:
        return 1
    due = peer.lived_ms - before.last_ms >= again_ms and before.times < times_max
    return before.times + 1 if due else 0


def _is_published(peer: Context, concern: Concern) -> bool:
    """Whether it is an alert that its author told everybody, also the mailboxes."""
    if not concern.key.startswith("item:"):
        return False
    return peer.home.escalations.is_published(concern.key.rpartition(":")[2], Alert.kind, ALL)


def _body(concern: Concern, times: int) -> Escalation:
    return Escalation(
        key=_line(concern.key),
        text=concern.text[:text_chars_max],
        mend=concern.mend[:text_chars_max],
        level=concern.level,
        times=times,
    )


def _line(text: str) -> str:
    return "".join(c if c.isprintable() else "?" for c in text)[: limits.line_chars_max]


def _send_escalation(peer: Context, mailbox: str, body: Escalation, report: Report) -> None:
    if peer.bare(mailbox) in authorization(peer).mailboxes:
        if not has_room(peer, mailbox):
            return  # the next tick tells it
        item = approvals.compose_automatic(peer, body)
        peer.home.sent.add([item], mailbox, peer.clock.wall_ms())
    if body.over:
        peer.home.escalations.settle(report.key, mailbox)
    else:
        peer.home.escalations.report(report)


def _send_digest(peer: Context) -> None:
    """Once a day what was done with notice, or refused, to every mailbox."""
    if not peer.home.approvals.deeds() or (
        peer.lived_ms - peer.home.state.number("digest_ms") < DAY_MS
    ):
        return
    mailboxes = [peer.full(name) for name in authorization(peer).mailboxes]
    if not mailboxes or not all(has_room(peer, mailbox) for mailbox in mailboxes):
        return
    body = Digest(lines=tuple(digest_lines(peer))[: limits.digest_lines_max])
    for mailbox in mailboxes:
        item = approvals.compose_automatic(peer, body)
        peer.home.sent.add([item], mailbox, peer.clock.wall_ms())
    peer.home.approvals.forget_deeds()
    peer.home.state.put("digest_ms", peer.lived_ms)


def digest_lines(peer: Context) -> list[str]:
    """What the next digest says so far."""
    return [
        f"{times} × {effect} {kind}".rstrip() + _SIGNS.get(verdict, f", {verdict}")
        for verdict, effect, kind, times in peer.home.approvals.deeds()
    ]

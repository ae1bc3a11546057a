"""Looking after oneself: own troubles are told to everybody, once; again while they last.

Rules: `soma_protocol.health_issues` says when; what charters and budgets say holds for these alerts as for any
item. Where they need a yes, or are forbidden, nobody is asked for one alert after the other: a
person is told. Checks run outside of any transaction. A process that stays makes them once a minute
at most. A mailbox of a steward tells nobody but its own person.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.governance.authorization import get_authorization
from peer.governance.policy import evaluate_policy, find_exceeded_budget, is_within_auto_send_limit
from peer.health.self_checks import CheckResult, run_check
from peer.storage.health_issues import StoredHealthIssue
from soma_protocol import DAY_MS, canonical, health_issues
from soma_protocol.health_issues import HealthIssue
from soma_protocol.messages import Alert, ItemHead, Severity, build_item
from soma_protocol.page import ALL

MIN_CHECK_INTERVAL_MS = 60_000
# A check that this process does not know may be that of another program, which ticks here, too.
UNKNOWN_CHECK_TTL_MS = 3 * DAY_MS
_DEFAULT_REMEDY = "mend it; it is over when a check does not find it any more"
RESOLVED_TEXT = "it is over"


def run_self_checks(peer: Context, report: TickReport) -> None:
    """Make every check, and tell what is to be told of its findings."""
    now = peer.clock.monotonic_ms()
    if peer.last_check_ms is not None and now - peer.last_check_ms < MIN_CHECK_INTERVAL_MS:
        return
    peer.last_check_ms = now
    looked = {name: run_check(name, look) for name, look in sorted(peer.checks.items())}
    if not peer.home.health_issues.list_all() and not any(one.issues for one in looked.values()):
        return
    with peer.home.transaction(durable=False):
        for key, found in _list_issue_updates(peer, looked):
            told = _update_issue(peer, key, found)
            report.problems += [told] if told else []


def _list_issue_updates(
    peer: Context, results: Mapping[str, CheckResult]
) -> Iterator[tuple[str, HealthIssue | None]]:
    """Every trouble that was found, and (None) those that no check finds any more."""
    found = {key: one for each in results.values() for key, one in each.issues.items()}
    for key in sorted({*found, *(one.key for one in peer.home.health_issues.list_all())}):
        by = results.get(key.partition("/")[0])
        seen = {one.key: one.last_seen_ms for one in peer.home.health_issues.list_all()}.get(key, 0)
        unknown = by is None and peer.age_ms - seen < UNKNOWN_CHECK_TTL_MS
        if key in found or not (unknown or (by is not None and not by.is_complete)):
            yield key, found.get(key)


def _update_issue(peer: Context, key: str, issue: HealthIssue | None) -> str | None:
    """Remember how one trouble is now, tell what is due of it; returns what was told."""
    troubles = peer.home.health_issues
    now = peer.age_ms
    before = {one.key: one for one in troubles.list_all()}.get(key)
    step = health_issues.next_alert_action(
        issue.severity if issue else None, before.issue_state if before else None, now
    )
    if issue is not None:
        troubles.record(issue, now)
    if step == "over":
        assert before is not None
        return _resolve_issue(peer, before)
    told = None
    if step != "wait" and issue is not None:
        alert = _publish_alert(peer, issue.text, issue.severity, before and before.alert)
        if alert is not None:
            troubles.mark_reported(key, alert, now)
            told = f"told everybody: {issue.text}"
    if issue is not None:
        _update_notice(peer, key)
    return told


def _update_notice(peer: Context, key: str) -> None:
    """A trouble stands among what a person should know, under the name of the alert, if any."""
    from peer.health.handlers import NOTICE_LEVELS

    concerns = peer.home.notices
    now = peer.clock.wall_ms()
    one = next(one for one in peer.home.health_issues.list_all() if one.key == key)
    level = NOTICE_LEVELS[one.severity]
    if one.alert is not None:
        concerns.resolve(_issue_notice_key(key), now)
        concerns.open_or_update(
            _alert_notice_key(peer, one.alert), level, one.text, one.fix or _DEFAULT_REMEDY, now
        )
        return
    verdict = evaluate_policy(peer, [Alert.kind], ALL).verdict
    if verdict in ("approve", "forbidden") and not get_authorization(peer).is_mailbox:
        level = "human"  # nobody else hears of it
    concerns.open_or_update(
        _issue_notice_key(key), level, one.text, one.fix or _DEFAULT_REMEDY, now
    )


def _resolve_issue(peer: Context, issue: StoredHealthIssue) -> str | None:
    """A trouble is over; it is forgotten once that is told, or cannot be."""
    concerns = peer.home.notices
    now = peer.clock.wall_ms()
    concerns.resolve(_issue_notice_key(issue.key), now)
    if issue.alert is None:
        peer.home.health_issues.delete(issue.key)
        return None
    concerns.resolve(_alert_notice_key(peer, issue.alert), now)
    text = f"{RESOLVED_TEXT}: {issue.text}"
    if _publish_alert(peer, text, "info", issue.alert) is None and _may_publish_later(peer):
        return None
    peer.home.health_issues.delete(issue.key)
    return f"told everybody: {text}"


def _publish_alert(peer: Context, text: str, severity: Severity, re: str | None) -> str | None:
    """Tell everybody, as far as stewards let me; the id of the alert, or None."""
    permit = evaluate_policy(peer, [Alert.kind], ALL)
    if get_authorization(peer).is_mailbox or permit.verdict in ("approve", "forbidden"):
        return None
    if not is_within_auto_send_limit(peer, ALL) or (
        not permit.exempt and find_exceeded_budget(peer, permit.effect, 1)
    ):
        return None
    if permit.verdict == "notice":
        peer.home.approvals.count_action(permit.verdict, permit.effect, permit.kind)
    now = peer.clock.wall_ms()
    head = ItemHead(
        author=peer.address,
        kind=Alert.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=now,
        auto=True,
        re=re,
        thread=re,
    )
    item = build_item(head, Alert(text=text[: health_issues.MAX_TEXT_CHARS], severity=severity))
    peer.home.sent.add([item], ALL, now)
    return item.id


def _may_publish_later(peer: Context) -> bool:
    """Whether only a number of this hour, or of a budget, is in the way."""
    permit = evaluate_policy(peer, [Alert.kind], ALL)
    return not get_authorization(peer).is_mailbox and permit.verdict in ("free", "notice")


def _alert_notice_key(peer: Context, alert_id: str) -> str:
    return f"item:{peer.address}:{alert_id}"


def _issue_notice_key(key: str) -> str:
    return f"trouble:{key}"

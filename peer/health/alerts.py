"""Run the self-checks and publish their health issues as alerts.

`soma_protocol.health_issues` decides when an alert is due. Policy and budgets apply to alerts as to
any other item. If alerts are forbidden or need approval, no approval is requested; the issue
becomes a notice for the local user instead. A steward's mailbox never publishes alerts.

Checks run outside any transaction, and at most once a minute in a long-running process.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from peer.core.local_peer import LocalPeer
from peer.core.secret_formats import mask_secrets
from peer.core.tick_report import TickReport
from peer.governance.authorization import get_authorization
from peer.governance.policy import evaluate_policy, find_exceeded_budget, is_within_auto_send_limit
from peer.health.handlers import NOTICE_LEVELS
from peer.health.self_checks import CheckResult, run_check
from peer.storage.health_issues import StoredHealthIssue
from soma_protocol import DAY_MS, canonical, health_issues
from soma_protocol.health_issues import HealthIssue
from soma_protocol.messages import Alert, ItemHead, Severity, build_item
from soma_protocol.page import ALL

MIN_CHECK_INTERVAL_MS = 60_000
# An issue from an unknown check stays open this long, because another program that ticks the same
# identity may own the check.
UNKNOWN_CHECK_TTL_MS = 3 * DAY_MS
_DEFAULT_REMEDY = "fix the cause; this notice clears when the check passes again"
RESOLVED_TEXT = "resolved"


def run_self_checks(peer: LocalPeer, report: TickReport) -> None:
    """Run the peer's health checks, publish any due alerts, and add them to the tick report."""
    now_ms = peer.clock.monotonic_ms()
    if peer.last_check_ms is not None and now_ms - peer.last_check_ms < MIN_CHECK_INTERVAL_MS:
        return
    peer.last_check_ms = now_ms
    results = {name: run_check(name, check) for name, check in sorted(peer.checks.items())}
    if not peer.home.health_issues.list_all() and not any(
        result.issues for result in results.values()
    ):
        return
    with peer.home.transaction(durable=False):
        for key, issue in _list_issue_updates(peer, results):
            if summary := _update_issue(peer, key, issue):
                report.problems.append(summary)


def _list_issue_updates(
    peer: LocalPeer, results: Mapping[str, CheckResult]
) -> Iterator[tuple[str, HealthIssue | None]]:
    """Yield (key, issue) for each current issue, and (key, None) for each resolved one."""
    current = {key: issue for result in results.values() for key, issue in result.issues.items()}
    last_seen_ms = {issue.key: issue.last_seen_ms for issue in peer.home.health_issues.list_all()}
    for key in sorted({*current, *last_seen_ms}):
        result = results.get(key.partition("/")[0])
        if key in current:
            yield key, current[key]
        elif result is None:
            if peer.age_ms - last_seen_ms[key] >= UNKNOWN_CHECK_TTL_MS:
                yield key, None
        elif result.is_complete:
            yield key, None


def _update_issue(peer: LocalPeer, key: str, issue: HealthIssue | None) -> str | None:
    """Store an issue's state, publish an alert if one is due, and return a summary of it."""
    store = peer.home.health_issues
    age_ms = peer.age_ms
    previous = {stored.key: stored for stored in store.list_all()}.get(key)
    action = health_issues.next_alert_action(
        issue.severity if issue else None, previous.issue_state if previous else None, age_ms
    )
    if issue is not None:
        store.record(issue, age_ms)
    if action == "resolve":
        assert previous is not None
        return _resolve_issue(peer, previous)
    summary = None
    if action != "wait" and issue is not None:
        alert_id = _publish_alert(peer, issue.text, issue.severity, previous and previous.alert)
        if alert_id is not None:
            store.mark_reported(key, alert_id, age_ms)
            summary = f"published alert: {issue.text}"
    if issue is not None:
        _update_notice(peer, key)
    return summary


def _update_notice(peer: LocalPeer, key: str) -> None:
    """Open or update the local notice for an issue, keyed by its alert if it has one."""
    notices = peer.home.notices
    now_ms = peer.clock.wall_ms()
    issue = next(issue for issue in peer.home.health_issues.list_all() if issue.key == key)
    level = NOTICE_LEVELS[issue.severity]
    if issue.alert is not None:
        notices.resolve(_issue_notice_key(key), now_ms)
        notices.open_or_update(
            _alert_notice_key(peer, issue.alert),
            level,
            issue.text,
            issue.fix or _DEFAULT_REMEDY,
            now_ms,
        )
        return
    verdict = evaluate_policy(peer, [Alert.kind], ALL).verdict
    if verdict in ("approve", "forbidden") and not get_authorization(peer).is_mailbox:
        level = "human"  # No other peer will learn of the issue.
    notices.open_or_update(
        _issue_notice_key(key), level, issue.text, issue.fix or _DEFAULT_REMEDY, now_ms
    )


def _resolve_issue(peer: LocalPeer, issue: StoredHealthIssue) -> str | None:
    """Close an issue, and delete it once its resolution is published or never can be."""
    notices = peer.home.notices
    now_ms = peer.clock.wall_ms()
    notices.resolve(_issue_notice_key(issue.key), now_ms)
    if issue.alert is None:
        peer.home.health_issues.delete(issue.key)
        return None
    notices.resolve(_alert_notice_key(peer, issue.alert), now_ms)
    text = f"{RESOLVED_TEXT}: {issue.text}"
    if _publish_alert(peer, text, "info", issue.alert) is None and _may_publish_later(peer):
        return None
    peer.home.health_issues.delete(issue.key)
    return f"published alert: {text}"


def _publish_alert(peer: LocalPeer, text: str, severity: Severity, re: str | None) -> str | None:
    """Queue an alert to all peers and return its id, or None if policy or a limit prevents it."""
    decision = evaluate_policy(peer, [Alert.kind], ALL)
    if get_authorization(peer).is_mailbox or decision.verdict in ("approve", "forbidden"):
        return None
    if not is_within_auto_send_limit(peer, ALL) or (
        not decision.exempt and find_exceeded_budget(peer, decision.effect, 1)
    ):
        return None
    if decision.verdict == "notice":
        peer.home.approvals.count_action(decision.verdict, decision.effect, decision.kind)
    now_ms = peer.clock.wall_ms()
    head = ItemHead(
        author=peer.address,
        kind=Alert.kind,
        salt=canonical.encode_base32(peer.entropy.random_bytes(16)),
        at=now_ms,
        auto=True,
        re=re,
        thread=re,
    )
    public_text = mask_secrets(text)[: health_issues.MAX_TEXT_CHARS]
    item = build_item(head, Alert(text=public_text, severity=severity))
    peer.home.sent.add([item], ALL, now_ms)
    return item.id


def _may_publish_later(peer: LocalPeer) -> bool:
    """Return whether only a rate limit or a budget, and not policy, can block an alert."""
    decision = evaluate_policy(peer, [Alert.kind], ALL)
    return not get_authorization(peer).is_mailbox and decision.verdict in ("allowed", "notice")


def _alert_notice_key(peer: LocalPeer, alert_id: str) -> str:
    return f"item:{peer.address}:{alert_id}"


def _issue_notice_key(key: str) -> str:
    return f"trouble:{key}"

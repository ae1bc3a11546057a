"""Run the self-checks and publish their health issues as alerts.

`soma_protocol.health_issues` decides when an alert is due. Policy applies to alerts as to
any other item. If alerts are forbidden or need approval, no approval is requested; the issue
becomes a critical problem for the local user instead. A steward's mailbox never publishes alerts.
An agent runs no checks, because its host checks the same machine.

Checks run outside any transaction, and at most once a minute in a long-running process.
"""

from __future__ import annotations

from peer.bus.health.self_checks import CheckResult, run_check
from peer.home.agent_facts import is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.secrets import mask_secrets
from peer.home.storage.problems import Problem
from peer.home.tick_report import TickReport
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.charter_rules import (
    evaluate_policy,
    is_within_auto_send_limit,
)
from peer.trust.policy import show
from soma_protocol import DAY_MS, canonical, health_issues
from soma_protocol.health_issues import HealthIssue, IssueState
from soma_protocol.messages import Alert, ItemHead, Severity, build_item
from soma_protocol.page import ALL
from soma_protocol.records import replace

MIN_CHECK_INTERVAL_MS = 60_000
# An issue from an unknown check stays open this long, because another program that ticks the same
# identity may own the check.
UNKNOWN_CHECK_TTL_MS = 3 * DAY_MS
_DEFAULT_REMEDY = "fix the cause; this problem clears when the check passes again"
RESOLVED_TEXT = "resolved"


def run_self_checks(peer: LocalPeer, report: TickReport) -> None:
    """Run the peer's health checks, publish any due alerts, and add them to the tick report."""
    now_ms = peer.clock.monotonic_ms()
    if peer.last_check_ms is not None and now_ms - peer.last_check_ms < MIN_CHECK_INTERVAL_MS:
        return
    peer.last_check_ms = now_ms
    if is_agent_home(peer.home) or peer.identity.partner:  # A partner gets no alerts.
        return
    results = {name: run_check(name, check) for name, check in sorted(peer.checks.items())}
    issues = {key: issue for result in results.values() for key, issue in result.issues.items()}
    if not issues and not peer.home.problems.get_failed_checks():
        return
    with peer.home.transaction(durable=False):
        stored = peer.home.problems.get_failed_checks()
        for key in sorted({*issues, *stored}):
            if key in issues:
                published = _record_issue(peer, issues[key], stored.get(key))
            else:
                published = _resolve_if_due(peer, stored[key], results.get(key.partition("/")[0]))
            if published:
                report.problems.append(f"published alert: {published}")


def _get_alert_state(problem: Problem) -> IssueState:
    return IssueState(
        problem.last_seen_ms or 0,
        problem.reported_severity,
        problem.last_alert_ms,
        problem.alert_count,
    )


def _record_issue(peer: LocalPeer, issue: HealthIssue, previous: Problem | None) -> str | None:
    """Store an issue as a problem. If an alert is due, publish it and return its text."""
    age_ms = peer.age_ms
    state = _get_alert_state(previous) if previous else IssueState(age_ms)
    first_alert_id = previous.item if previous else None
    alert_id = None
    if health_issues.next_alert_action(issue.severity, state, age_ms) != "wait":
        alert_id = publish_alert(peer, issue.text, issue.severity, first_alert_id)
    if alert_id is not None:
        first_alert_id = first_alert_id or alert_id
        state = IssueState(age_ms, issue.severity, age_ms, state.alert_count + 1)
    severity = issue.severity
    if not (first_alert_id or _may_publish_later(peer) or get_authorization(peer).is_mailbox):
        severity = "critical"  # No other peer will learn of the issue.
    remedy = issue.remedy or _DEFAULT_REMEDY
    now_ms = peer.clock.wall_ms()
    peer.home.problems.open_or_update(
        "health_check", severity, issue.text, remedy, now_ms, issue.key, item=first_alert_id
    )
    peer.home.problems.save_alert_state(issue.key, replace(state, last_seen_ms=age_ms))
    return issue.text if alert_id else None


def _resolve_if_due(peer: LocalPeer, problem: Problem, result: CheckResult | None) -> str | None:
    """Resolve a problem that its check has stopped finding, and return the text of the all-clear.

    The alert history is kept until the all-clear is published or never can be.
    """
    state = _get_alert_state(problem)
    is_abandoned = peer.age_ms - state.last_seen_ms >= UNKNOWN_CHECK_TTL_MS
    is_gone = is_abandoned if result is None else result.is_complete
    if not is_gone or health_issues.next_alert_action(None, state, peer.age_ms) != "resolve":
        return None
    peer.home.problems.resolve("health_check", peer.clock.wall_ms(), problem.subject)
    text = f"{RESOLVED_TEXT}: {show(peer, problem.text)}" if problem.item else None
    if text and not publish_alert(peer, text, "info", problem.item) and _may_publish_later(peer):
        return None
    peer.home.problems.clear_alert_state(problem.subject)
    return text


def publish_alert(peer: LocalPeer, text: str, severity: Severity, re: str | None) -> str | None:
    """Queue an alert to all peers and return its id, or None if policy or a limit prevents it."""
    if not (_may_publish_later(peer) and is_within_auto_send_limit(peer, ALL)):
        return None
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
    public_text = mask_secrets(text, peer)[: health_issues.MAX_TEXT_CHARS]
    item = build_item(head, Alert(text=public_text, severity=severity))
    peer.home.sent.add([item], ALL, now_ms)
    return item.id


def _may_publish_later(peer: LocalPeer) -> bool:
    """Return whether only a rate limit, and not policy, can block an alert."""
    decision = evaluate_policy(peer, Alert.kind, ALL)
    return not get_authorization(peer).is_mailbox and decision.verdict == "allowed"

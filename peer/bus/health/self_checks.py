"""Health checks that a peer runs on itself, such as that of its disk space.

A check is a function without arguments that returns health issues. It never makes a tick fail. An
issue's text is published, so it must not contain local paths. `peer.bus.health.alerts` publishes
the issues.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Mapping
from threading import Thread

from peer.home.local_peer import HealthCheck, LocalPeer
from peer.home.safe_call import call_safely
from soma_protocol.health_issues import HealthIssue, validate_issue
from soma_protocol.records import NamedTuple, replace

DISK_CRITICAL_PERCENT = 97
DISK_CRITICAL_FREE_MIB = 100
SHARE_USAGE_TIMEOUT_S = 5.0
_SHARE_DISK_KEY = "disk/share"
_MIB = 1 << 20


def enable_builtin_checks(peer: LocalPeer) -> None:
    """Make the peer run the built-in checks in its ticks."""
    peer.checks = {"disk": lambda: check_disk_space(peer)}


class CheckResult(NamedTuple):
    """The outcome of one health check.

    Attributes:
        issues: The issues that it found, by key.
        is_complete: False if the check failed, in which case absent issues do not count as
            resolved.
    """

    issues: Mapping[str, HealthIssue]
    is_complete: bool


def run_check(name: str, check: HealthCheck) -> CheckResult:
    """Run one health check, and report its failure as an issue instead of raising."""
    outcome = call_safely(lambda: [_prefix_issue_key(name, issue) for issue in check()])
    if isinstance(outcome, Exception):
        text = f"the health check {name} failed: raised {type(outcome).__name__}"
        failure = HealthIssue(f"{name}/failed", "warn", text)
        return CheckResult({failure.key: failure}, is_complete=False)
    return CheckResult({issue.key: issue for issue in outcome}, is_complete=True)


def _prefix_issue_key(name: str, issue: HealthIssue) -> HealthIssue:
    """Prefix an issue's key with the name of its check, and validate the issue."""
    return validate_issue(replace(issue, key=f"{name}/{issue.key}" if issue.key else name))


def check_disk_space(peer: LocalPeer) -> list[HealthIssue]:
    """Return an issue for the home's disk and the shared folder's disk if nearly full.

    A full shared disk affects every peer. To avoid duplicate alerts, only the live peer whose name
    sorts first reports it.
    """
    if peer.folder is None or not peer.settings.checks.disk_warn_percent:
        return []
    home = _get_disk_usage(peer.folder)
    share = _get_disk_usage_with_timeout(peer.identity.share)
    issues = []
    if home is not None:
        is_same_disk = share is not None and share.device == home.device
        label = (
            "the disk of the home and the shared folder" if is_same_disk else "the disk of the home"
        )
        issues += _evaluate_disk(peer, "home", label, home, peer.folder)
        share = None if is_same_disk else share
    # A peer that has reported the issue keeps doing so. Otherwise it would seem resolved when
    # another peer takes over.
    problem = peer.home.problems.get_failed_checks().get(_SHARE_DISK_KEY)
    is_reporting = problem is not None and problem.item is not None
    if share is not None and (is_reporting or _is_designated_reporter(peer)):
        issues += _evaluate_disk(
            peer, "share", "the disk of the shared folder", share, peer.identity.share
        )
    return issues


class DiskUsage(NamedTuple):
    """A disk's device id and its used and free space in bytes."""

    device: int
    used: int
    free: int


def _get_disk_usage(path: str) -> DiskUsage | None:
    """Return the usage of the disk that holds `path`, or None if it is unavailable."""
    try:
        usage = shutil.disk_usage(path)
        device = os.stat(path).st_dev
    except OSError:
        return None
    return DiskUsage(device, usage.used, usage.free) if usage.used + usage.free > 0 else None


def _get_disk_usage_with_timeout(path: str) -> DiskUsage | None:
    """Return the usage of a disk that may hang, or None after `SHARE_USAGE_TIMEOUT_S`."""
    results: list[DiskUsage | None] = []
    thread = Thread(target=lambda: results.append(_get_disk_usage(path)), daemon=True)
    thread.start()
    thread.join(SHARE_USAGE_TIMEOUT_S)
    return results[0] if results else None


def _evaluate_disk(
    peer: LocalPeer, key: str, label: str, usage: DiskUsage, path: str
) -> list[HealthIssue]:
    # As in `df`, space reserved for root does not count as free.
    percent = -(-100 * usage.used // (usage.used + usage.free))
    if percent < peer.settings.checks.disk_warn_percent:
        return []
    is_low = usage.free < DISK_CRITICAL_FREE_MIB * _MIB
    is_critical = percent >= DISK_CRITICAL_PERCENT or is_low
    text = f"{label} is {percent} % full, {usage.free // _MIB} MiB are free"
    remedy = f"free some space at {path}, or raise the setting checks.disk_warn_percent"
    return [HealthIssue(key, "critical" if is_critical else "warn", text, remedy)]


def _is_designated_reporter(peer: LocalPeer) -> bool:
    rows = peer.home.neighbours.all().values()
    return not any(
        row.state == "alive" and row.lifecycle != "left" and row.name < peer.name for row in rows
    )

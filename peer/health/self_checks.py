"""What a peer looks for in itself: checks, each of which finds troubles or nothing.

A check is a function without arguments that returns troubles; a program adds its own with
`Peer.check`, an owner without Python a command (`checks.command`). Rules: no check makes a tick
fail, and none is asked for longer than it may take, but for functions of a program, which run in
its own thread. Text for everybody names no path of this machine. Not here: who is told of what was
found (`peer.health.alerts`).
"""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import islice
from threading import Thread
from typing import NamedTuple

from peer.core.context import Context, HealthCheck
from peer.core.safe_call import call_safely
from peer.storage import outages
from soma_protocol.health_issues import HealthIssue, sanitize_issue_text, validate_issue

MAX_ISSUES_PER_CHECK = 16  # troubles of one check
MAX_COUNTED_SLOTS = 1_000
SHARE_USAGE_TIMEOUT_S = 5.0
_MIB = 1 << 20
_PASSING_SEVERITIES = ("ok", "info")


def builtin_checks(peer: Context) -> dict[str, HealthCheck]:
    """The checks that every peer makes, by name."""
    return {
        "disk": lambda: check_disk_space(peer),
        "ticks": lambda: check_missed_ticks(peer),
        "command": lambda: run_check_command(peer),
    }


class CheckFailedError(Exception):
    """A check could not look, or not to the end; `found` is what it has found before."""

    def __init__(self, text: str, issues: Iterable[HealthIssue] = (), remedy: str = "") -> None:
        super().__init__(text)
        self.issues = tuple(issues)
        self.remedy = remedy


class CheckResult(NamedTuple):
    """What a check found, by key, and whether that is all: a check that failed knows no more."""

    issues: Mapping[str, HealthIssue]
    is_complete: bool


def run_check(name: str, check: HealthCheck) -> CheckResult:
    """Make a check. That it failed is a trouble, too, and ends none of those it found before."""
    found = call_safely(_collect_issues, name, check)
    if isinstance(found, CheckFailedError):
        kept = [_prefix_issue_key(name, one) for one in found.issues[:MAX_ISSUES_PER_CHECK]]
        return _make_result(
            [*kept, _make_failure_issue(name, str(found), found.remedy)], is_complete=False
        )
    if isinstance(found, Exception):
        return _make_result(
            [_make_failure_issue(name, f"raised {type(found).__name__}")], is_complete=False
        )
    if len(found) > MAX_ISSUES_PER_CHECK:
        text = f"the check {name} finds more than {MAX_ISSUES_PER_CHECK} troubles"
        found[MAX_ISSUES_PER_CHECK:] = [HealthIssue(f"{name}/more", "warn", text)]
    return _make_result(found, is_complete=True)


def _collect_issues(name: str, check: HealthCheck) -> list[HealthIssue]:
    return [_prefix_issue_key(name, one) for one in islice(check(), MAX_ISSUES_PER_CHECK + 1)]


def _prefix_issue_key(name: str, issue: HealthIssue) -> HealthIssue:
    """Keys belong to the check that found them."""
    return validate_issue(replace(issue, key=f"{name}/{issue.key}" if issue.key else name))


def _make_failure_issue(name: str, text: str, remedy: str = "") -> HealthIssue:
    return HealthIssue(
        f"{name}/failed", "warn", sanitize_issue_text(f"the check {name} {text}"), remedy
    )


def _make_result(issues: Iterable[HealthIssue], *, is_complete: bool) -> CheckResult:
    return CheckResult({one.key: one for one in issues}, is_complete)


# --------------------------------------------------------------------------------------- disks


_SHARE_DISK_KEY = "disk/share"


def check_disk_space(peer: Context) -> list[HealthIssue]:
    """The disk of the home, and that of the shared folder where its system tells, nearly full.

    That of the shared folder is the trouble of all its peers; the one tells whose name comes first
    among those who seem alive to it, or a thousand would.
    """
    if peer.folder is None or not peer.settings.checks.disk_warn_percent:
        return []
    home = _get_disk_usage(peer.folder)
    share = _get_disk_usage_with_timeout(peer.identity.share)
    found = []
    if home is not None:
        both = share is not None and share.device == home.device
        what = "the disk of home and shared folder" if both else "the disk of the home"
        found += _evaluate_disk(peer, "home", what, home, peer.folder)
        share = None if both else share
    # Whoever told it goes on, or it would seem over where another one begins to speak.
    told = any(
        one.key == _SHARE_DISK_KEY and one.alert is not None
        for one in peer.home.health_issues.list_all()
    )
    if share is not None and (told or _is_designated_reporter(peer)):
        found += _evaluate_disk(
            peer, "share", "the disk of the shared folder", share, peer.identity.share
        )
    return found


class DiskUsage(NamedTuple):
    """A disk, and how much of it is used and free, bytes."""

    device: int
    used: int
    free: int


def _get_disk_usage(path: str) -> DiskUsage | None:
    """None where the system does not tell."""
    try:
        usage = shutil.disk_usage(path)
        device = os.stat(path).st_dev
    except OSError:
        return None
    return DiskUsage(device, usage.used, usage.free) if usage.used + usage.free > 0 else None


def _get_disk_usage_with_timeout(path: str) -> DiskUsage | None:
    """The same of a drive that may stand still: nobody waits for it."""
    found: list[DiskUsage | None] = []
    thread = Thread(target=lambda: found.append(_get_disk_usage(path)), daemon=True)
    thread.start()
    thread.join(SHARE_USAGE_TIMEOUT_S)
    return found[0] if found else None


def _evaluate_disk(
    peer: Context, key: str, label: str, usage: DiskUsage, path: str
) -> list[HealthIssue]:
    said = peer.settings.checks
    # As `df` counts: what only root may still write is not free.
    percent = -(-100 * usage.used // (usage.used + usage.free))
    if percent < said.disk_warn_percent:
        return []
    short = usage.free < said.disk_free_mib * _MIB
    severe = percent >= said.disk_critical_percent or short
    text = f"{label} is {percent} % full, {usage.free // _MIB} MiB are free"
    mend = f"make room at {path}; `peer config show` has the bounds (checks.disk_warn_percent …)"
    return [HealthIssue(key, "critical" if severe else "warn", text, mend)]


def _is_designated_reporter(peer: Context) -> bool:
    rows = peer.home.neighbours.all().values()
    return not any(
        row.state == "alive" and row.lifecycle != "left" and row.name < peer.name for row in rows
    )


# --------------------------------------------------------------------------------------- ticks


def check_missed_ticks(peer: Context) -> list[HealthIssue]:
    """Slots of the schedule since the last tick came to its end, which no tick has kept.

    By this home's own clock: no wrong date makes anything missed. The newest slot is the one of
    the tick under way.
    """
    most = peer.settings.checks.missed_ticks
    passed = peer.since_last_tick_ms
    if not most or passed < 2 * peer.next_beat_ms or peer.identity.for_link:  # it is away at will
        return []
    now = peer.clock.wall_ms()
    missed = _count_due_ticks(peer, now - passed, now) - 1
    if missed < most:
        return []
    count = f"more than {MAX_COUNTED_SLOTS}" if missed >= MAX_COUNTED_SLOTS else str(missed)
    text = f"{count} ticks were missed since {_format_utc_minute(now - passed)}"
    away = outages.get_outage(peer.home.state)
    if away is not None:
        text += f"; the shared folder was away since {_format_utc_minute(away.since_ms)}"
    mend = "see whether the machine was off, and `peer schedule show`, `peer log`"
    return [HealthIssue("missed", "warn", text, mend)]


def _format_utc_minute(at_ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(at_ms // 1000))


def _count_due_ticks(peer: Context, after_ms: int, until_ms: int) -> int:
    """How many beats fell due after one instant and by another one, as far as that is counted."""
    table = peer.settings.schedule.build_timetable(peer.address)
    delay = table.jitter_ms()
    count = 0
    slot = table.next_slot(after_ms - delay)
    while slot.at_ms + delay <= until_ms and count <= MAX_COUNTED_SLOTS:
        count += 1
        slot = table.next_slot(slot.at_ms, slot.local)
    return count


# ------------------------------------------------------------------------------------- command


def run_check_command(peer: Context) -> list[HealthIssue]:
    """What the owner's command prints: a line for each trouble, `severity key text`.

    `ok` and `info` are no troubles, and empty lines say nothing. CheckFailedError where it fails,
    hangs, or prints something else.
    """
    said = peer.settings.checks
    if not said.command:
        return []
    import shlex

    from peer.core import subprocesses

    environment = {**os.environ, "PEER_NAME": peer.name}
    command = [os.path.expanduser(word) for word in shlex.split(said.command)]
    ran = subprocesses.run_command(
        command, said.timeout_s * 1000, peer.clock, peer.folder, environment
    )
    found = []
    odd = 0
    for line in filter(str.strip, ran.output.splitlines()):
        one = _parse_issue_line(line)
        odd += one is None
        found += [one] if one is not None and one.severity != "info" else []
    mend = "try it by hand: `peer config show` has it as checks.command"
    if ran.error:
        raise CheckFailedError(ran.error, found, mend)
    if odd:
        raise CheckFailedError("prints what is no `severity key text`", found, mend)
    return found


def _parse_issue_line(line: str) -> HealthIssue | None:
    """A line of the command; None where it is in another form. Severity info: no trouble."""
    severity, key, text = [*line.split(None, 2), "", ""][:3]
    if severity in _PASSING_SEVERITIES:
        return HealthIssue("ok", "info", "")
    try:
        return validate_issue(HealthIssue(key, severity, text))  # type: ignore[arg-type]
    except ValueError:
        return None

"""Tell each of the owner's machines whether an agent's standby is ready (STANDBY-2).

The standby's report travels with the rules of its own agents (ASK-23), so only the owner's machines
can read it, and it is sent only when it changes. It counts only while that machine's heartbeats
arrive.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress

from peer.agents.standby_record import Standby, find_standby, list_standbys
from peer.bus.health import liveness
from peer.bus.mail.approvals import list_copies_in_effect
from peer.home.caller import get_agent_name
from peer.home.clock import read_clock
from peer.home.local_peer import LocalPeer
from peer.home.text import JsonModel, format_count, format_timestamp, one_line
from peer.platform.shell import quote_argument
from peer.trust.approvals.kinds import (
    REMOTE_KIND,
    REPORT_KIND,
    TAKEOVER_KIND,
    format_id,
    hash_content,
)
from peer.trust.approvals.store import Approval, ApprovalStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.terms import find_term
from soma_protocol import DAY_MS, wire
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Member
from soma_protocol.records import record, replace

_RECENT_MS = 7 * DAY_MS
_MAX_PROBLEMS = 8
_MAX_PROBLEM_CHARS = 500
_UNCHECKED = "it has not reported a check yet; run `peer tick`"
_WITHHELD = "only the user can read the cause; ask your user to run `peer status`"


@record(kw_only=True)
class StandbyReport:
    """The part of a `Standby` that the owner's other machines get."""

    key: str
    directory: str
    problems: tuple[str, ...]
    is_asking: bool
    is_replaced: bool = False


@record
class StandbyStatus(JsonModel):
    """The machine that would take over an agent.

    Attributes:
        is_ready: Whether it runs, and lacks nothing that the agent needs.
        is_responding: Whether its heartbeats arrive, and it is not halted.
        is_listed: Whether the roster has its spare key.
        problems: Each reason why it is not ready, with the fix to apply on that machine.
        move_command: The command with which it takes over at once.
        is_asking: Whether it has asked for a takeover during the host's present silence.
        approval: The ID of that approval while it is open, or "".
        replaced_at: When the agent's host took it over from this machine, or None unless that was
            within the last week and without a handover.
    """

    machine: str
    is_ready: bool
    is_responding: bool
    is_listed: bool
    problems: Sequence[str]
    move_command: str
    is_asking: bool = False
    approval: str = ""
    replaced_at: str | None = None


def format_command(standby: Standby) -> str:
    """Return the command that prepares a standby again."""
    return f"peer agent move {standby.name} {quote_argument(standby.directory)} --standby"


def describe_unlisted_key(name: str) -> str:
    """Return the obstacle of a spare key that the roster lacks."""
    return (
        "its spare key is not listed yet; wait for the machine with the steward's key, or run "
        f"`peer member admit {name}` on that one"
    )


def list_problems(standby: Standby) -> list[str]:
    """Return each reason why a standby is not ready, with its fix."""
    problems = [*standby.obstacles]
    if standby.wider_grants:
        count = format_count(len(standby.wider_grants), "change")
        problems.append(f"{count} of its grants must be confirmed; run `{format_command(standby)}`")
    if not standby.is_scheduled:
        problems.append("no job or service watches its host; run `peer config schedule 5m`")
    return problems


def _build_report(standby: Standby) -> StandbyReport:
    problems = list_problems(standby) if standby.checked or standby.obstacles else [_UNCHECKED]
    return StandbyReport(
        key=standby.key,
        directory=standby.directory,
        problems=tuple(one_line(text, _MAX_PROBLEM_CHARS) for text in problems[:_MAX_PROBLEMS]),
        is_asking=bool(standby.loss),
        is_replaced=standby.is_replaced,
    )


def describe_reports(host: LocalPeer) -> Iterator[Approval]:
    """Yield a machine's report on each agent whose standby it is, in the form that travels."""
    for standby in list_standbys(host):
        name, fields = standby.name, {"standby": wire.dump(_build_report(standby))}
        id, digest = hash_content(REPORT_KIND, name, host.name, fields)
        yield Approval(id, REPORT_KIND, name, digest, state="shown", fields=fields, agent=name)


def _load_reports(host: LocalPeer, name: str) -> dict[str, StandbyReport]:
    """Return the reports on an agent by machine, this machine's first."""
    own = find_standby(host, name)
    reports = {host.name: _build_report(own)} if own else {}
    for copy in list_copies_in_effect(host, REPORT_KIND):
        if copy.details["agent"] == name:
            data = json.dumps(copy.details["fields"].get("standby")).encode()
            with suppress(RuleError):  # A damaged report counts as missing.
                reports[copy.details["host"]] = wire.validate(StandbyReport, data, "STANDBY-2")
    return reports


def describe_standby(host: LocalPeer, member: Member) -> StandbyStatus | None:
    """Return the standby of one of the user's agents, or else a machine that waits to become it."""
    reports, spare = _load_reports(host, member.name), member.spare
    waiting = [name for name, each in reports.items() if not member.get_key_state(each.key)]
    if spare and spare.host and host.name not in waiting:
        machine, report = spare.host, reports.get(spare.host)
        report = report if report and report.key == spare.key else None
    elif waiting:
        machine, report, spare = waiting[0], reports[waiting[0]], None
    else:
        return None
    if report and get_agent_name(host.caller):  # It names paths and secrets of another machine.
        report = replace(report, directory="DIR", problems=(_WITHHELD,) * bool(report.problems))
    absence = _describe_absence(host, machine)
    unlisted = describe_unlisted_key(member.name)  # This machine's roster may be the newer one.
    problems = [text for text in report.problems if text != unlisted] if report else [_UNCHECKED]
    problems += [] if spare else [unlisted]
    problems = [absence] if absence else problems
    directory = quote_argument(report.directory) if report else "DIR"
    is_replaced = spare and member.term and (report is None or report.is_replaced)
    term = find_term(host.home, member.keys[-1].key) if is_replaced else None
    is_recent = term is not None and host.clock.wall_ms() - term.at < _RECENT_MS
    return StandbyStatus(
        machine=machine,
        is_ready=not problems,
        is_responding=not absence,
        is_listed=spare is not None,
        problems=problems,
        move_command=f"peer agent move {member.name} {directory}",
        is_asking=bool(report and report.is_asking),
        approval=_find_approval(host, member.name),
        replaced_at=format_timestamp(term.at) if term and is_recent else None,
    )


def _describe_absence(host: LocalPeer, machine: str) -> str:
    """Return why a machine takes over nothing now, whatever it has reported, or ""."""
    authorization = get_authorization(host)
    if authorization.get_halts_for(host.full_address(machine)):
        return "it is halted; see `peer status`"
    if machine == host.name:
        return ""
    row, now = host.home.neighbours.all().get(machine), read_clock(host.clock)
    state = liveness.evaluate_liveness(host, authorization, row, now) if row else "unknown"
    if row is None or state not in ("alive", "late") or liveness.is_stale(row, now):
        return "it is not responding; start it, and run `peer doctor`"
    return ""


def _find_approval(host: LocalPeer, name: str) -> str:
    """Return the ID of the open approval of an agent's takeover, or ""."""
    for approval in host.home[ApprovalStore].select(state="open"):
        subject = (approval.kind, approval.subject)
        if approval.kind == REMOTE_KIND:
            subject = (approval.details["kind"], approval.details["agent"])
        if subject == (TAKEOVER_KIND, name):
            return format_id(approval)
    return ""

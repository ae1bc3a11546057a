"""`peer tick`: sync once with the shared folder.

Schedulers run this often, so imports that a plain tick does not need are deferred.
"""

from __future__ import annotations

from contextlib import closing
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from peer.engines.environment import apply_user_environment
from peer.home.agent_facts import find_host_folder
from peer.home.caller import Caller, require_user
from peer.home.clock import SystemClock, sleep_ms
from peer.home.storage import open_home_in, state_keys
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.formatting.ticks import (
    format_tick_report,
    label_identities,
)
from soma_protocol.errors import HomeError, SomaError

if TYPE_CHECKING:
    from peer.home.storage.paths import Identity
    from peer.home.tick_report import TickReport
    from peer.interfaces.locator import Identities

EXIT_HUMAN_NEEDED = 6


@click.command(
    cls=PeerCommand,
    callers=("agent",),
    examples=["peer tick", "peer tick --as core --json", "peer tick --all"],
)
@click.option("--all", "all_peers", is_flag=True, help="Sync every peer of this home in turn")
# The job that version 0.4 has installed passes `--spread`, and may be the first to open its home.
@click.option("--scheduled", "--spread", "is_background", is_flag=True, hidden=True)
def command(invocation: Invocation, *, all_peers: bool, is_background: bool) -> None:
    """Sync with the shared folder once: receive, process, deliver and publish a heartbeat.

    A tick can safely be repeated or killed. With --all, the highest exit code is returned.

    Note: With --all, peers that have left are skipped, and --json prints a list of reports, with an
    `error` field for each peer that failed. A tick also syncs your agents on this machine, and
    starts their turns. A bridge also syncs its identity in each linked cluster.
    """
    if is_background:  # The service of the whole home must not inherit an agent's sandbox.
        require_user(Caller(), "run the scheduled job")
        _open_home_or_report(invocation)
    apply_user_environment(invocation.home, keep_own=not is_background)
    if all_peers or is_background:
        _tick_all(invocation, is_job=is_background)
        return
    folder, identity = invocation.identity()
    report = _run_tick(folder, identity)
    output.print_committed(invocation, report, lambda: format_tick_report(report))
    raise click.exceptions.Exit(_report_exit_code(report))


def _open_home_or_report(invocation: Invocation) -> str:
    """Return the home. A refused migration stops all work, so tell the user (NOTIFY-14)."""
    try:
        return invocation.home
    except SomaError as error:
        from peer.service.tick.failures import report_refused_migration

        report_refused_migration(invocation.locate_home(), error)
        raise


def _tick_all(invocation: Invocation, *, is_job: bool) -> None:
    """Tick every active peer, or for the job those that are due. Exit with the highest code."""
    reports: list[dict[str, Any]] = []
    linked_reports: dict[str, TickReport] = {}
    exit_code = waited_ms = 0
    errors: list[HomeError] = []
    identities = [entry for entry in invocation.identities(errors) if _is_active_here(entry[0])]
    if errors:
        from peer.service.tick.failures import report_damaged_identities

        report_damaged_identities(invocation.home)
    labels = label_identities(identities)
    hosts_first = sorted(identities, key=lambda entry: bool(find_host_folder(entry[0])))
    plan = (
        _plan_job(invocation.home, identities) if is_job else [(0, *each) for each in hosts_first]
    )
    for delay_ms, folder, identity in plan:
        sleep_ms(max(delay_ms - waited_ms, 0))
        waited_ms = delay_ms
        peer_fields = {"peer": identity.name, "network": identity.network}
        try:
            report = linked_reports.get(folder) or _run_tick(folder, identity, is_job=is_job)
        except (SomaError, OSError) as error:
            code = getattr(error, "exit_code", 1)
            reports.append(peer_fields | {"error": str(error)})
            output.print_note(f"peer: {labels[folder]}: {output.sanitize_line(str(error))}")
        else:
            linked_reports |= report.linked
            reports.append(report.to_json() | peer_fields)
            if not invocation.json:
                output.print_committed(
                    invocation, report, partial(format_tick_report, report, labels[folder])
                )
            code = _report_exit_code(report, labels[folder])
        exit_code = max(exit_code, code)
    for home_error in errors:
        reports.append({"peer": None, "error": str(home_error)})
        output.print_warning(str(home_error))
        exit_code = max(exit_code, home_error.exit_code)
    if invocation.json:
        output.print_committed(invocation, reports, list)
    raise click.exceptions.Exit(exit_code)


def _is_active_here(folder: str) -> bool:
    """Return whether the peer in a directory has not left its network.

    A peer with a damaged home counts as active, so that its tick reports the damage.
    """
    try:
        with closing(open_home_in(folder)) as home:
            return not home.state.has(state_keys.HAS_LEFT)
    except HomeError:
        return True


def _plan_job(home: str, identities: Identities) -> list[tuple[int, str, Identity]]:
    """Revive the service, and return the delay, directory and identity of each peer to tick."""
    from peer.service.scheduling.service import revive_service
    from peer.service.tick import scheduled

    scheduled.trim_log(home)
    try:
        revive_service(home)
    except SomaError as error:
        output.print_warning(str(error))
    now_ms = SystemClock().wall_ms()
    delays = {
        folder: scheduled.find_tick_delay_ms(folder, each, now_ms) for folder, each in identities
    }
    return sorted(
        (delay_ms, folder, identity)
        for folder, identity in identities
        if (delay_ms := delays[folder]) is not None
    )


def _run_tick(folder: str, identity: Identity, *, is_job: bool = False) -> TickReport:
    """Run one tick, with a progress line at a terminal. The job then starts a needed service."""
    from peer.interfaces.api.peer import Peer

    peer = Peer(folder, identity, exit_on_hang=True)
    with Progress() as progress:
        report = peer.tick(
            lambda done, total, unit: progress.update(
                f"{identity.name}  {done:,} of {total:,} {unit}"
            )
        )
    if is_job:
        from peer.service.scheduling.demand import enable_squad_service, update_service_demand

        enable_squad_service(peer.local)
        update_service_demand(peer.local)
    return report


def _report_exit_code(report: TickReport, label: str | None = None) -> int:
    """Return a completed tick's exit code, printing any action that a human must take."""
    if report.required_action is None:
        return 0
    output.print_note(
        f"peer: {f'{label}: ' if label else ''}{output.sanitize_line(report.required_action)}"
    )
    return EXIT_HUMAN_NEEDED

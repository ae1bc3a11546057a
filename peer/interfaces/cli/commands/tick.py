"""`peer tick`: sync once with the shared folder.

Schedulers run this often, so imports that a plain tick does not need are deferred.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

import click

from peer.interfaces.api.peer import Peer
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import PeerCommand
from peer.interfaces.cli.progress import Progress
from peer.interfaces.formatting import output
from peer.interfaces.formatting.ticks import (
    format_tick_report,
    label_identities,
)
from peer.kernel.base.agent_config import find_host_folder
from peer.kernel.base.clock import sleep_ms
from peer.service.ticks.runner import is_active_here
from soma_protocol.errors import HomeError, SomaError

if TYPE_CHECKING:
    from peer.interfaces.locator import Identities
    from peer.kernel.base.tick_report import TickReport
    from peer.kernel.storage.paths import Identity

EXIT_HUMAN_NEEDED = 6


@click.command(
    cls=PeerCommand, examples=["peer tick", "peer tick --as core --json", "peer tick --all"]
)
@click.option("--all", "all_peers", is_flag=True, help="Sync every peer of this home in turn")
@click.option(
    "--spread", is_flag=True, help="Add a per-peer delay, so that peers do not sync at once"
)
def command(invocation: Invocation, all_peers: bool, spread: bool) -> None:
    """Sync with the shared folder once: receive, process, deliver and publish a heartbeat.

    A tick can safely be repeated or killed. With --all, peers that have left are skipped
    and the highest exit code is returned; --json then prints a list of reports, with an `error`
    field for each peer that failed. --spread is meant for schedulers (setting `schedule.spread_s`).
    It restarts a dead or hung service, and leaves the sync to one that works.
    It also syncs your agents on this machine, and starts their turns. A bridge also syncs its
    identity in each linked cluster.
    """
    if all_peers:
        _tick_all(invocation, spread)
        return
    folder, identity = invocation.identity()
    if spread:
        [(delay_ms, _, _)] = _order_by_delay([(folder, identity)], spread)
        if _watch_service(invocation.home, folder, identity) and not invocation.json:
            return
        sleep_ms(delay_ms)
    report = _run_tick(folder, identity)
    output.print_committed(invocation, report, lambda: format_tick_report(report))
    raise click.exceptions.Exit(_report_exit_code(report))


def _tick_all(invocation: Invocation, spread: bool) -> None:
    """Tick every active peer of the home and exit with the highest exit code."""
    reports: list[dict[str, Any]] = []
    linked_reports: dict[str, TickReport] = {}
    exit_code = waited_ms = 0
    errors: list[HomeError] = []
    identities = [entry for entry in invocation.identities(errors) if is_active_here(entry[0])]
    labels = label_identities(identities)
    agents = [(0, *entry) for entry in identities if find_host_folder(entry[0])]
    hosts = [entry for entry in identities if not find_host_folder(entry[0])]
    for delay_ms, folder, identity in (*_order_by_delay(hosts, spread), *agents):
        sleep_ms(max(delay_ms - waited_ms, 0))
        waited_ms = delay_ms
        peer_fields = {"peer": identity.name, "network": identity.network}
        try:
            report = linked_reports.get(folder) or _run_tick(folder, identity)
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


def _watch_service(home: str, folder: str, identity: Identity) -> bool:
    """Start a peer's service if necessary, and return whether it already does the syncing."""
    from peer.service.scheduling.install import install_squad_service
    from peer.service.scheduling.service import read_service_status, revive_service

    try:
        install_squad_service(home, folder, identity)
        revive_service(folder)
        return read_service_status(folder).state == "syncing"
    except SomaError as error:
        output.print_warning(str(error))
        return False


def _order_by_delay(identities: Identities, spread: bool) -> list[tuple[int, str, Identity]]:
    """Return the delay in milliseconds, directory and identity of each peer, earliest first."""
    if not spread:
        return [(0, folder, identity) for folder, identity in identities]
    from peer.service.scheduling.spread import prepare_scheduled_ticks

    return prepare_scheduled_ticks(identities)


def _run_tick(folder: str, identity: Identity) -> TickReport:
    """Run one tick, showing a progress line at a terminal."""
    with Progress() as progress:
        return Peer(folder, identity, exit_on_hang=True).tick(
            lambda done, total, unit: progress.update(
                f"{identity.name}  {done:,} of {total:,} {unit}"
            )
        )


def _report_exit_code(report: TickReport, label: str | None = None) -> int:
    """Return a completed tick's exit code, printing any action that a human must take."""
    if report.required_action is None:
        return 0
    output.print_note(
        f"peer: {f'{label}: ' if label else ''}{output.sanitize_line(report.required_action)}"
    )
    return EXIT_HUMAN_NEEDED

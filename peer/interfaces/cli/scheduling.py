"""Schedule ticks for new peers, for `peer init`, `join`, `connect` and `network link add`."""

from __future__ import annotations

from contextlib import closing

import click

from peer.engines.environment import record_user_environment
from peer.home.local_peer import open_peer
from peer.home.schedule import NEVER, parse_optional_schedule
from peer.home.storage.paths import Identity
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.service.scheduling.demand import enable_squad_service, update_service_demand
from peer.service.scheduling.install import (
    DEFAULT_INTERVAL,
    find_job,
    install_schedule,
    remove_schedule,
    save_schedule,
)
from soma_protocol.errors import SomaError

EVERY_OPTION = click.option(  # The value is a schedule, "never" or None.
    "--every",
    metavar="TIME",
    callback=lambda context, option, text: text and parse_optional_schedule(text),
    help=f"Interval between automatic syncs, or {NEVER}  [default: {DEFAULT_INTERVAL}]",
)


def schedule_new_peer(invocation: Invocation, identity: Identity, every: str | None) -> str | None:
    """Schedule automatic ticks for a new peer, printing a warning if that fails.

    Args:
        invocation: Selects the home.
        identity: The new peer.
        every: A schedule, `NEVER` to remove the schedule, or None for the default.

    Returns:
        The installed schedule, or None if the peer is not scheduled.
    """
    cron = None
    warnings = list[str]()
    try:
        folder, identity = select_identity(invocation, identity).identity()
        peer = open_peer(folder, identity, defer_key=True)
        with closing(peer.home):
            record_user_environment(peer)
        if every == NEVER:
            remove_schedule(folder)
        else:
            if every:  # Without a scheduler, `peer run` still follows it.
                save_schedule(folder, every)
            cron, _, warnings = install_schedule(folder, every)
    except SomaError as error:
        warnings = [f"{identity.name} will not sync automatically: {error}"]
    for text in warnings:
        output.print_warning(text)
    return cron


def schedule_and_tick(invocation: Invocation, identity: Identity, every: str | None) -> str | None:
    """Schedule automatic ticks for an admitted peer and run its first tick.

    The first tick publishes a heartbeat that tells other peers when to expect the next one.

    Args:
        invocation: Selects the home.
        identity: The new peer.
        every: A schedule, `NEVER` to remove the schedule, or None for the default.

    Returns:
        The installed schedule, or None if the peer is not scheduled.
    """
    cron = schedule_new_peer(invocation, identity, every)
    try:
        with select_identity(invocation, identity).open_peer() as peer:
            warning = peer.tick().required_action
            update_service_demand(peer.local)
            if cron and find_job(invocation.home):
                enable_squad_service(peer.local)
    except SomaError as error:
        warning = str(error)
    output.print_warning(warning)
    return cron


def select_identity(invocation: Invocation, identity: Identity) -> Invocation:
    """Return an invocation that selects this identity in the same home."""
    return Invocation(
        home=invocation.home, network=identity.share, name=identity.name, json=invocation.json
    )

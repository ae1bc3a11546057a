"""Schedule ticks for new peers, for `peer init`, `join`, `connect` and `network link add`."""

from __future__ import annotations

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.storage.paths import Identity
from peer.service.environment import record_user_environment
from peer.service.scheduling.install import (
    DEFAULT_INTERVAL,
    allow_service,
    install_default_schedule,
    install_squad_service,
    interval_to_cron,
    remove_schedule,
)
from soma_protocol.errors import SomaError

NEVER = "never"


def _parse_every_option(
    ctx: click.Context, param: click.Parameter, every: str | None
) -> str | None:
    """Convert the value of `--every` to a cron expression."""
    return every if every in (None, NEVER) else interval_to_cron(every)


EVERY_OPTION = click.option(  # The value is a cron expression, "never" or None.
    "--every",
    metavar="TIME",
    callback=_parse_every_option,
    help=f"Interval between automatic syncs, or {NEVER}  [default: {DEFAULT_INTERVAL}]",
)


def schedule_new_peer(invocation: Invocation, identity: Identity, every: str | None) -> str | None:
    """Schedule automatic ticks for a new peer, printing a warning if that fails.

    Args:
        invocation: Selects the home.
        identity: The new peer.
        every: A cron expression, `NEVER` to remove the schedule, or None for the default.

    Returns:
        The installed cron expression, or None if the peer is not scheduled.
    """
    peer_invocation = select_identity(invocation, identity)
    cron = None
    warnings = list[str]()
    try:
        if every == NEVER:
            remove_schedule(peer_invocation.home, *peer_invocation.identity())
        else:
            cron, warnings = install_default_schedule(
                peer_invocation.home, *peer_invocation.identity(), every
            )
            allow_service(peer_invocation.home, *peer_invocation.identity())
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
        every: A cron expression, `NEVER` to remove the schedule, or None for the default.

    Returns:
        The installed cron expression, or None if the peer is not scheduled.
    """
    cron = schedule_new_peer(invocation, identity, every)
    try:
        with select_identity(invocation, identity).open_peer() as peer:
            record_user_environment(
                peer.local
            )  # Scheduled ticks need it to find the installed agents.
            warning = peer.tick().required_action
        install_squad_service(invocation.home, *select_identity(invocation, identity).identity())
    except SomaError as error:
        warning = str(error)
    output.print_warning(warning)
    return cron


def select_identity(invocation: Invocation, identity: Identity) -> Invocation:
    """Return an invocation that selects this identity in the same home."""
    return Invocation(
        home=invocation.home, network=identity.share, name=identity.name, json=invocation.json
    )

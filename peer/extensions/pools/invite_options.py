"""`peer member invite --workers`: create a pool, and print its token."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

import click

from peer.extensions.pools import signing as pools
from peer.interfaces.cli.arguments import parse_name
from peer.interfaces.cli.commands.member.invite import open_reachable_network
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.formatting import output
from peer.kernel.base.text import format_count, format_timestamp
from peer.kernel.base.validation import parse_duration_ms
from peer.kernel.platform.terminal import is_world_readable_file
from peer.service.ticks.joins import expect_workers
from peer.trust.stewards.signing import SigningSession
from peer.trust.stewards.squads import (
    check_squad_name,
    include_invited,
    load_draft_roster,
)
from soma_protocol.errors import UsageError


@click.command(cls=ExtraOptions, examples=["peer member invite ci --workers 20 > token"])
@click.option("--workers", type=int, metavar="N", help="Print a token for a pool of N workers")
@click.option("--lease", metavar="TIME", help="How long a worker lasts unrenewed  [default: 8h]")
def options(
    invite_member: Callable[..., None],
    invocation: Invocation,
    /,
    *,
    workers: int | None,
    lease: str | None,
    **values: Any,
) -> None:
    """With --workers, NAME is a pool, whose token is reusable and valid for 30 days by default.

    `peer run --token-file` turns any container or batch job into a worker, which runs your tasks
    and can do nothing else.
    """
    if workers is None and not lease:
        invite_member(invocation, **values)
        return
    name, squad = parse_name(values["name"]), values["squad"]
    if values["cancel"]:
        raise UsageError("the other options apply only to a new code; remove them or --cancel")
    if squad is not None:
        check_squad_name(squad)  # Check before the network is moved.
    lifetime_ms = parse_duration_ms(values["time"] or "30d", "--for")
    lease_ms = parse_duration_ms(lease, "--lease") if lease else pools.DEFAULT_LEASE_MS
    if workers is None:
        raise UsageError("--lease applies only to a pool; add --workers")
    if values["mine"] or values["admitter"]:
        raise UsageError("--mine and --admitter do not apply to a pool; remove them")
    pools.check_pool_options(name, workers, lease_ms)
    signing = open_reachable_network(invocation, name, values["move_to"], values["passphrase_file"])
    _invite_workers(invocation, signing, name, workers, lifetime_ms, lease_ms, squad)


def _invite_workers(
    invocation: Invocation,
    signing: SigningSession,
    name: str,
    size: int,
    lifetime_ms: int,
    lease_ms: int,
    squad: str | None,
) -> None:
    """Create a pool, and print only its token to standard output."""
    token = pools.create_pool(signing, name, size, lifetime_ms, lease_ms, squad)
    roster = include_invited(load_draft_roster(signing))
    coordinator = roster.get_squad_coordinator(squad or signing.identity.name)
    assert coordinator is not None
    expect_workers(invocation.home, coordinator)
    until = format_timestamp(token.code.expires_ms)
    tasks = f"the tasks of squad {squad}" if squad else "your tasks"
    output.print_note(
        f"up to {format_count(size, 'worker')} at a time can run {tasks} until {until}\n"
        f"{coordinator} admits and coordinates them, so that machine should stay on\n"
        "keep the token secret: its holder receives those tasks and their code\n"
        "save it in a file, and start each worker with `peer run --token-file FILE`"
    )
    if is_world_readable_file(sys.stdout):
        output.print_warning("the token's file is world-readable; run `chmod 600` on it")
    value = {
        "name": name,
        "token": str(token),
        "until": until,
        "workers": size,
        "lease_ms": lease_ms,
        "squad": squad,
        "coordinator": coordinator,
    }
    output.print_committed(invocation, value, lambda: [output.Verbatim(str(token))])

"""`peer member invite --workers`: create a pool, and print its token."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

import click

from peer.home.text import format_count
from peer.home.validation import parse_duration_ms
from peer.interfaces.cli.commands.member.invite import issue, print_ticket
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions
from peer.interfaces.formatting import output
from peer.interfaces.parameters import parse_name
from peer.platform.terminal import is_world_readable_file
from soma_protocol import limits
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import PoolTerms

_MIN_LEASE_MS = 600_000  # Several heartbeats must fit into half of a lease.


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
    """With --workers, the token is reusable, and valid for 30 days by default.

    Note: `peer run --token-file` turns any container or batch job into a worker, which runs your
    tasks and can do nothing else.
    """
    if workers is None and not lease:
        invite_member(invocation, **values)
        return
    if workers is None:
        raise UsageError("--lease applies only to a pool; add --workers")
    if values["mine"] or values["admitter"] or values["link"] or values["require_endorsement"]:
        raise UsageError("--mine, --link and --admitted-by do not apply to a pool; remove them")
    name, squad = parse_name(values["name"]), values["squad"]
    terms = PoolTerms(size=workers, lease_ms=parse_duration_ms(lease or "8h", "--lease"))
    _check_terms(name, terms)
    issued = issue(
        invocation,
        name,
        values["time"] or "30d",
        move_to=values["move_to"],
        passphrase_file=values["passphrase_file"],
        squad=squad,
        mine=not squad,
        pool=terms,
    )
    token = str(issued.code)
    value = {"token": token, "workers": workers, "lease_ms": terms.lease_ms, "squad": squad}
    tasks = f"the tasks of squad {squad}" if squad else "your tasks"
    notes = [
        "Save this token in a file, and start workers with `peer run --token-file FILE`.",
        f"Up to {format_count(workers, 'worker')} at a time can run {tasks}, until {issued.until}.",
        "Keep it secret: its holder receives those tasks, their code and their insights.",
        f"{issued.admitter} admits and coordinates the workers, so that machine should stay on.",
    ]
    print_ticket(invocation, issued, token, value | {"coordinator": issued.admitter}, notes)
    if is_world_readable_file(sys.stdout):
        output.print_warning("the token's file is world-readable; run `chmod 600` on it")


def _check_terms(name: str, terms: PoolTerms) -> None:
    if len(name) > limits.pool_name_chars_max:
        raise UsageError(
            "the pool's name is too long", f"use at most {limits.pool_name_chars_max} characters"
        )
    if not 1 <= terms.size <= limits.pool_workers_max:
        raise UsageError("--workers is out of range", f"choose 1 to {limits.pool_workers_max}")
    if terms.lease_ms < _MIN_LEASE_MS:
        raise UsageError("--lease is too short", f"choose at least {_MIN_LEASE_MS // 60_000}m")

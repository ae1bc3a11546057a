"""`peer agent add --repo`: let an agent add tasks in a repository."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions


@click.command(cls=ExtraOptions)
@click.option(
    "--repo", "repos", multiple=True, metavar="PATH", help="Let it read and add tasks there"
)
def options(add_agent: Callable[..., None], invocation: Invocation, /, **values: Any) -> None:
    """--repo is repeatable in the same way."""
    add_agent(invocation, **values)

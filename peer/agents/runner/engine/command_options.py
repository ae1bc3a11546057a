"""The options of `peer agent add` that choose an engine and open its sandbox."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.cli.options import ExtraOptions


@click.command(
    cls=ExtraOptions,
    examples=["peer agent add research --engine claude:sonnet --engine codex --budget 2"],
)
@click.option(
    "--engine",
    multiple=True,
    metavar="E[:MODEL]",
    help="Engine; further ones are fallbacks  [default: the best installed]",
)
@click.option("--host", "hosts", multiple=True, metavar="HOST", help="Let the engine reach a host")
@click.option("--port", "ports", multiple=True, metavar="N", help="Let it reach a local port")
@click.option("--read", multiple=True, metavar="FOLDER", help="Let it read a folder; repeatable")
@click.option(
    "--sandbox/--no-sandbox",
    default=None,
    help="Without it, the engine has all of your rights  [default: sandbox]",
)
def options(add_agent: Callable[..., None], invocation: Invocation, /, **values: Any) -> None:
    """Without --run or --python, an engine takes the turns, in the sandbox.

    --host, --port and --read can be given several times. Each replaces its earlier list, and the
    value `none` empties that.
    """
    add_agent(invocation, **values)

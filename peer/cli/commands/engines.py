"""`peer engines`: which agents can do tasks here, and what keeps the others from it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.where import Where

if TYPE_CHECKING:
    from peer.core.context import Context

Json = dict[str, Any]


@click.command(epilog=output.examples("peer engines", "peer engines --as core --json"))
@click.option("--retry", is_flag=True, help="Try now those that rest, and what waits for them")
@common
def command(where: Where, retry: bool) -> None:
    """Show which agents can do tasks here, who does light, normal and hard ones, and what to do.

    Another program becomes an agent by `peer config set engines.NAME COMMAND`.
    """
    peer = where.peer().running
    if retry:
        _retry(peer)
    value = {"engines": _engines(peer), "levels": _levels(peer)}
    output.answer(where, value, lambda: _lines(value))


def _retry(peer: Context) -> None:
    from peer.tasks.agents import REST, end_rest
    from peer.tasks.starting import start_worker

    for name in [*peer.home.state.flags(REST)]:
        end_rest(peer, name)
    with peer.home.transaction():
        peer.home.tasks.hurry(peer.clock.wall_ms())
    start_worker(peer)


def _engines(peer: Context) -> list[Json]:
    from peer.core.rows import moment
    from peer.tasks.agents import resting
    from peer.worker import billing, choice

    found = list[Json]()
    for name in choice.names(peer):
        one, rests = choice.engine(peer, name), resting(peer, name)
        found.append({
            "name": name, "program": one.program, "here": choice.is_here(peer, name),
            "install": one.install, "login": one.login,
            "api_key_notice": billing.describe_api_keys(peer, name, one),
            "rests_until": moment(rests[0]) if rests else None, "why": rests[1] if rests else "",
        })  # fmt: skip
    return found


def _levels(peer: Context) -> Json:
    """Level → who does its tasks now, or None."""
    from peer.storage.task_options import Options
    from peer.worker.choice import can, wanted
    from protocol.tasks import LEVELS

    return {
        level: next(
            (
                f"{name} {model}".rstrip()
                for name, model in wanted(peer, Options(level=level))
                if can(peer, name)
            ),
            None,
        )
        for level in LEVELS
    }


def _lines(value: Json) -> Iterator[str]:
    from peer.core.rows import minute

    for one in value["engines"]:
        name, state = f"{one['name']:<8}", output.good("ready")
        if not one["here"]:
            state = f"not installed: {output.line(one['install'])}"
        elif one["rests_until"]:
            state = f"rests until {minute(one['rests_until'])} UTC: {output.line(one['why'])}"
        yield f"{output.bold(name)}  {state}"
        if one["here"] and one["login"]:
            yield output.dim(f"          if it is not logged in: {one['login']}")
        if one["here"] and one["api_key_notice"]:
            yield f"          {one['api_key_notice']}"
    yield ""
    for level, who in value["levels"].items():
        yield f"{level:<8}  {output.line(who) if who else output.bad('nobody')}"
    yield output.dim('`peer config set work.normal "codex claude:haiku"` would ask these, in turn')

"""`peer engines`: which agents can do tasks here, and what keeps the others from it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli.invocation import Invocation
from peer.cli.options import common_options
from peer.formatting import output

if TYPE_CHECKING:
    from peer.core.context import Context

Json = dict[str, Any]


@click.command(epilog=output.format_examples("peer engines", "peer engines --as core --json"))
@click.option("--retry", is_flag=True, help="Try now those that rest, and what waits for them")
@common_options
def command(invocation: Invocation, retry: bool) -> None:
    """Show which agents can do tasks here, who does light, normal and hard ones, and what to do.

    Another program becomes an agent by `peer config set engines.NAME COMMAND`.
    """
    peer = invocation.open_peer().context
    if retry:
        _clear_cooldowns(peer)
    value = {"engines": _describe_engines(peer), "levels": _select_engines_by_level(peer)}
    output.print_result(invocation, value, lambda: _format_engines(value))


def _clear_cooldowns(peer: Context) -> None:
    from peer.tasks.engine_status import COOLDOWN_KEY_PREFIX, clear_cooldown
    from peer.tasks.launcher import start_worker

    for name in [*peer.home.state.list_suffixes(COOLDOWN_KEY_PREFIX)]:
        clear_cooldown(peer, name)
    with peer.home.transaction():
        peer.home.tasks.cancel_delays(peer.clock.wall_ms())
    start_worker(peer)


def _describe_engines(peer: Context) -> list[Json]:
    from peer.core.text import format_timestamp
    from peer.tasks.engine_status import get_cooldown
    from peer.worker import billing, select_engine

    found = list[Json]()
    for name in select_engine.list_engine_names(peer):
        one = select_engine.get_engine(peer, name)
        rests = get_cooldown(peer, name)
        found.append(
            {
                "name": name,
                "program": one.program,
                "here": select_engine.is_engine_installed(peer, name),
                "install": one.install_hint,
                "login": one.login_command,
                "api_key_notice": billing.describe_api_keys(peer, name, one),
                "rests_until": format_timestamp(rests[0]) if rests else None,
                "why": rests[1] if rests else "",
            }
        )
    return found


def _select_engines_by_level(peer: Context) -> Json:
    """Level → who does its tasks now, or None."""
    from peer.storage.task_options import TaskOptions
    from peer.worker.select_engine import is_engine_available, list_candidates
    from soma_protocol.tasks import LEVELS

    return {
        level: next(
            (
                f"{name} {model}".rstrip()
                for name, model in list_candidates(peer, TaskOptions(level=level))
                if is_engine_available(peer, name)
            ),
            None,
        )
        for level in LEVELS
    }


def _format_engines(summary: Json) -> Iterator[str]:
    from peer.core.text import format_minute

    for one in summary["engines"]:
        name = f"{one['name']:<8}"
        state = output.style_success("ready")
        if not one["here"]:
            state = f"not installed: {output.sanitize_line(one['install'])}"
        elif one["rests_until"]:
            state = f"rests until {format_minute(one['rests_until'])} UTC: {output.sanitize_line(one['why'])}"
        yield f"{output.bold(name)}  {state}"
        if one["here"] and one["login"]:
            yield output.dim(f"          if it is not logged in: {one['login']}")
        if one["here"] and one["api_key_notice"]:
            yield f"          {one['api_key_notice']}"
    yield ""
    for level, who in summary["levels"].items():
        yield f"{level:<8}  {output.sanitize_line(who) if who else output.style_error('nobody')}"
    yield output.dim('`peer config set work.normal "codex claude:haiku"` would ask these, in turn')

"""`peer agent engines`: show which engines and skills can run tasks on this machine."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Any

from peer.coding.tasks.task_paths import get_skills_dir
from peer.coding.tasks.views.engines import (
    clear_cooldowns,
    describe_engines,
    select_engines_by_level,
)
from peer.coding.tasks.views.skills import describe_skills
from peer.engines.environment import load_account, record_user_environment
from peer.engines.selection.login_exposure import format_opt_in
from peer.home.local_peer import LocalPeer
from peer.home.storage.paths import make_private_folder
from peer.home.text import Row, format_minute, one_line
from peer.interfaces.formatting import output
from peer.interfaces.operation import Result, operation
from peer.interfaces.parameters import Param
from peer.trust.governance.refresh import read_local_documents

Json = dict[str, Any]
_DESCRIPTION_CHARS = 48


@operation(
    "agent engines",
    callers=("agent",),
    examples=["peer agent engines", "peer agent engines --json"],
)
def show_engines(
    peer: LocalPeer,
    *,
    retry: Annotated[bool, Param(is_user_only=True)] = False,
    skills_folder: bool = False,
) -> Result[Json]:
    """Show the engines and skills that can run tasks on this machine.

    Note: Add another program as an engine with `peer config set engines.NAME COMMAND`. A skill is a
    folder with a SKILL.md in the Agent Skills format. Run one with `peer do --method NAME TEXT`.

    Args:
        retry: End pauses, release the reserve and retry tasks.
        skills_folder: Print only the folder for your own skills.
    """
    if skills_folder:
        make_private_folder(folder := get_skills_dir(peer.folder or ""))
        return Result({"path": folder}, [output.Verbatim(folder)])
    read_local_documents(peer)  # Pick up a skill that was signed since the last tick.
    record_user_environment(peer)  # Scheduled work must find the engines that are shown as ready.
    if retry:
        clear_cooldowns(peer)
    value: Json = {"engines": describe_engines(peer), "levels": select_engines_by_level(peer)}
    account = load_account(peer, "")
    value["account"] = {"variables": account.variables, "secrets": sorted(account.secrets)}
    value["skills"] = describe_skills(peer)
    restricted = [
        row["name"] for row in value["engines"] if row["installed"] and row["own_tasks_only"]
    ]
    opt_in = format_opt_in(peer, restricted) if restricted else ""
    return Result(value, _format_engines(value, opt_in))


def _format_engines(summary: Json, opt_in: str) -> Iterator[str]:
    """Yield each engine's state, then the engine selected for each level."""
    for engine in summary["engines"]:
        name = f"{engine['name']:<8}"
        state = output.style_success("ready")
        if not engine["installed"]:
            state = f"not installed: {output.sanitize_line(engine['install'])}"
        elif engine["paused_until"]:
            state = (
                f"paused until {format_minute(engine['paused_until'])} UTC: "
                f"{output.sanitize_line(engine['reason'])}"
            )
        yield f"{output.bold(name)}  {state}"
        yield from _format_usage(engine)
        if engine["installed"] and engine["login"]:
            yield output.dim(f"          if the engine is not logged in: {engine['login']}")
        if engine["installed"] and engine["own_tasks_only"]:
            yield "          runs only your own tasks, because a task could read its login"
        if engine["installed"] and engine["api_key_notice"]:
            yield f"          {engine['api_key_notice']}"
    if opt_in:
        yield "to accept that risk for other peers' tasks:"
        yield f"  `{opt_in}`"
    if variables := summary["account"]["variables"]:
        yield ""
        yield "scheduled work and other peers' tasks run with"
        yield from (f"  {name}={output.sanitize_line(value)}" for name, value in variables.items())
    yield ""
    yield from _format_levels(summary)
    yield ""
    yield from _format_skills(summary["skills"])


def _format_levels(summary: Json) -> Iterator[str]:
    """Yield the engine selected for each level, and the command that changes the order."""
    ready = [
        engine["name"]
        for engine in summary["engines"]
        if engine["installed"] and not engine["paused_until"]
    ]
    for level, selected in summary["levels"].items():
        choice = output.sanitize_line(selected) if selected else output.style_error("no engine")
        if ready and not selected:
            choice += f"; to use {ready[0]}: `peer config set work.{level} {ready[0]}`"
        yield f"{level:<8}  {choice}"
    if len(ready) > 1:
        yield output.dim(f'to set the order: `peer config set work.normal "{ready[1]} {ready[0]}"`')


def _format_usage(engine: Json) -> Iterator[str]:
    """Yield the windows of an engine's subscription, and the models that have reached a limit."""
    for window in engine["usage_windows"]:
        reserve = f", {window['reserve_percent']}% reserved" if window["reserve_percent"] else ""
        yield (
            f"          {window['name']}: {window['used_percent']}% used{reserve};"
            f" resets {format_minute(window['resets_at'])} UTC"
        )
    for pause in engine["paused_models"]:
        model = output.sanitize_line(pause["model"]) or "the default model"
        yield f"          {model} is paused until {format_minute(pause['paused_until'])} UTC:"
        yield f"          {output.sanitize_line(pause['reason'])}"


def _format_skills(rows: Sequence[Row]) -> Iterator[str]:
    cells = [
        (
            row["name"],
            f"squad {row['squad']}" if row["squad"] else row["source"],
            one_line(row["description"] or "cannot be used", _DESCRIPTION_CHARS),
        )
        for row in rows
    ]
    yield from output.format_table(("SKILL", "FROM", "DESCRIPTION"), cells)
    for row in rows:
        if row["problem"]:
            yield output.sanitize_line(f"{row['problem']}; {row['remedy']}")

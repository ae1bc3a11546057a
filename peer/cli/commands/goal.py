"""`peer goal add`, `peer goal list`, `peer goal retire`."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import click

from peer.cli import output
from peer.cli.options import common
from peer.cli.signing import known_charters, open_signing, passphrase_option, scope_option
from peer.cli.typed import because_option, one_line, text_options
from peer.cli.where import Where
from peer.core.validation import goal_id
from protocol.errors import UsageError

if TYPE_CHECKING:
    from protocol.governance.documents import Charter

Json = dict[str, Any]


@click.group(
    invoke_without_command=True,
    epilog=output.examples('peer goal add clean-stock "Know what we have."', "peer goal list"),
)
@common
def command(where: Where) -> None:
    """Add, list and retire the goals of the network.

    Agents name the goals that their work serves.
    """
    context = click.get_current_context()
    if context.invoked_subcommand is None:
        context.invoke(list_)


@command.command(
    epilog=output.examples(
        'peer goal add clean-stock "Know what we have."',
        'peer goal add dry-store "Keep it dry." --scope store.eu',
    )
)
@click.argument("id")
@text_options
@scope_option
@passphrase_option
@common
def add(
    where: Where, id: str, text: str | None, scope: str | None, passphrase_file: str | None
) -> None:
    """Add the goal ID, described by TEXT.

    This needs a home with a steward's key. An ID always stands for the same goal; adding a retired
    one brings it back.
    """
    from peer.stewards.charters import add_goal
    from peer.stewards.halts import find_scope

    if text is None and " " in id:
        raise UsageError("a goal needs a short name before its text: `peer goal add ID TEXT`")
    id, said = goal_id(id), _text(text or "")
    signing = open_signing(where, passphrase_file)
    named = find_scope(signing, scope)
    charter, changed = signing.settled(lambda: add_goal(signing, named, id, said))
    done = "is now a goal" if changed else "already is a goal"
    _answer(where, charter, id, f"{output.bold(id)} {done}", changed=changed)


@command.command(
    epilog=output.examples(
        "peer goal retire clean-stock", 'peer goal retire clean-stock --because "We know it."'
    )
)
@click.argument("id")
@because_option()
@scope_option
@passphrase_option
@common
def retire(
    where: Where, id: str, because: str, scope: str | None, passphrase_file: str | None
) -> None:
    """Retire the goal ID; needs a home with a steward's key."""
    from peer.stewards.charters import retire_goal
    from peer.stewards.halts import find_scope

    id, why = goal_id(id), one_line(because, "the reason")
    signing = open_signing(where, passphrase_file)
    named = find_scope(signing, scope)
    charter, changed = signing.settled(lambda: retire_goal(signing, named, id, why))
    done = "is retired" if changed else "already is retired"
    _answer(where, charter, id, f"{output.bold(id)} {done}", changed=changed)


@command.command(
    "list", epilog=output.examples("peer goal list", "peer goal list --all --as core --json")
)
@click.option("--all", "everything", is_flag=True, help="Also retired ones")
@click.option("--scope", metavar="S", help="Only those of this charter")
@common
def list_(where: Where, everything: bool, scope: str | None) -> None:
    """List the goals of a peer, as of its last tick.

    With a steward's key in this home: all goals, as the shared folder has them now.
    """
    from peer.governance.goals import goal_rows

    charters, named = known_charters(where, scope, mine=True)
    if scope is not None:
        charters = [one for one in charters if one.scope == named]
    rows = goal_rows(charters, everything=everything)
    output.answer(where, rows, lambda: _lines(rows))


def _answer(where: Where, charter: Charter, id: str, said: str, *, changed: bool) -> None:
    goal = next(goal for goal in charter.goals if goal.id == id)
    value = {
        "goal": goal.id, "text": goal.text, "state": goal.state, "scope": charter.scope,
        "charter": charter.version, "changed": changed,
    }  # fmt: skip
    if goal.because:
        value["because"] = goal.because
    whom = "the network" if charter.scope == "*" else charter.scope
    lines = [f"{said}, by charter {charter.version} of {whom}"]
    if changed:
        lines.append("peers see it at their next tick")
    if changed and goal.state == "active":
        lines.append("to let one work on it, hourly: peer config set brain.every 60 --as NAME")
    output.done(where, value, lambda: lines)


def _text(text: str) -> str:
    said = one_line(text, "the text of a goal")
    if not said.strip():
        raise UsageError("the text is empty; describe the goal")
    return said


def _lines(rows: list[Json]) -> Iterator[str]:
    if not rows:
        yield "No goals yet; a steward adds one with `peer goal add ID TEXT`"
    for row in rows:
        whose = "" if row["scope"] == "*" else f"  ({row['scope']})"
        state = row.get("state", "active")
        why = f": {output.line(row['because'])}" if row.get("because") else ""
        over = "" if state == "active" else output.dim(f"  [{state}{why}]")
        yield f"{output.bold(row['id'])}{whose}{over}"
        yield f"  {output.line(row['text'])}"
    if rows:
        yield output.dim("who signed it: peer verify ID")

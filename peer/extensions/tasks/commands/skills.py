"""`peer agent skills`: list the usable and the broken skills of a peer's agents."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import click

from peer.extensions.tasks.task_paths import get_skills_dir
from peer.extensions.tasks.views.skills import describe_skills
from peer.interfaces.cli.commands.agent import group
from peer.interfaces.cli.invocation import Invocation
from peer.interfaces.formatting import output
from peer.kernel.base.text import Row, one_line
from peer.kernel.storage.paths import make_private_folder
from peer.trust.governance.refresh import read_local_documents

_DESCRIPTION_CHARS = 48


@group.command("skills", examples=["peer agent skills", "peer agent skills --path"])
@click.option("--path", "shows_path", is_flag=True, help="Print the folder for your own skills")
def command(invocation: Invocation, *, shows_path: bool) -> None:
    """List this peer's skills, and explain any that cannot be used.

    A skill is a folder with a SKILL.md in the Agent Skills format, which Claude Code and Codex also
    use. Run one with `peer do --method NAME TEXT`.
    """
    peer = invocation.open_context()
    if shows_path:
        folder = get_skills_dir(peer.folder or "")
        make_private_folder(folder)
        output.print_result(invocation, {"path": folder}, lambda: [folder])
        return
    read_local_documents(peer)  # Pick up a skill that was signed since the last tick.
    rows = describe_skills(peer)
    output.print_result(invocation, rows, lambda: _format_skills(rows))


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
        for warning in row["warnings"]:
            yield output.sanitize_line(f"{row['name']} works, but {warning}")

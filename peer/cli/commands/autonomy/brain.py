"""`peer autonomy brain`: show the files that define a peer's identity, goals and skills."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from peer.autonomy import brain
from peer.cli.commands.autonomy import group
from peer.cli.invocation import Invocation
from peer.core.autonomy import is_autonomous
from peer.formatting import output
from peer.governance.refresh import read_local_documents
from peer.tasks.lifecycle.methods import list_skill_problems, list_skills


@group.command("brain", examples=["peer autonomy brain", "peer autonomy on"])
def command(invocation: Invocation) -> None:
    """Show this peer's identity files, goals and skills.

    These are files that you can edit. Every agent of this peer is given IDENTITY.md and SOUL.md.
    GOALS.md lists the goals that the peer pursues on its own. Each folder in skills/ is a method
    for `peer do --method NAME TEXT`.
    """
    peer = invocation.open_context()
    read_local_documents(peer)  # Pick up a goal that was signed since the last tick.
    folder = brain.initialize_brain(peer)
    problems = list_skill_problems(peer)
    broken_names = {source.name for source, _ in problems}
    value = {
        "folder": folder,
        "goals": brain.load_goals(peer),
        "skills": [name for name in list_skills(peer) if name not in broken_names],
        "skill_problems": [str(error) for _, error in problems],
        "every": peer.settings.brain.every,
        "autonomous": is_autonomous(peer),
        "empty": [name for name in brain.FILES if not brain.read_brain_file(peer, name)],
    }
    output.print_result(invocation, value, lambda: _format_brain(value))


def _format_brain(summary: dict[str, Any]) -> Iterator[str]:
    """Yield the brain's folder, empty files, goals, skills and planning interval."""
    yield output.bold(summary["folder"])
    if summary["empty"]:
        yield f"  empty   {', '.join(summary['empty'])}; fill them in with plain text"
    for goal_id, text in summary["goals"].items():
        yield f"  goal    {goal_id}: {output.sanitize_line(text)}"
    yield f"  skills  {', '.join(summary['skills']) or 'none'}"
    for problem in summary["skill_problems"]:
        yield f"  broken  {output.sanitize_line(problem)}"
    every = summary["every"]
    frequency = "on its own" if summary["autonomous"] else "when asked: `peer autonomy plan`"
    if every:
        frequency = f"at most every {every} minutes"
    yield f"  thinks  {frequency if summary['goals'] else 'once the peer has a goal'}"

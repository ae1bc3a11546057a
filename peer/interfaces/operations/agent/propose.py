"""`peer agent propose`: the command and tool with which an agent proposes a change."""

from __future__ import annotations

from typing import Annotated

from peer.agents.journal.replay import find_calling_turn
from peer.agents.proposals.definitions import describe_usage, is_definition
from peer.agents.proposals.lifecycle import propose_change
from peer.agents.workspace.store import ProposedChange
from peer.home.local_peer import LocalPeer
from peer.home.text import Row
from peer.interfaces.operation import Note, Result, Tool, operation
from peer.interfaces.parameters import Param


@operation(
    "agent propose",
    callers=("agent", "outsider"),
    tools=[
        Tool(
            ["turn"],
            "propose_change",
            "Ask your owner to change your instructions, skills or setup. path: AGENTS.md, or"
            " skills/NAME/SKILL.md, whose first line says when to use it. `text` is appended,"
            " or replaces the exact passage `old`. For routines, settings or a new agent, first"
            " give only the path agent.toml.",
        )
    ],
    examples=[
        'peer agent propose AGENTS.md "Never promise a delivery date."',
        'peer agent propose AGENTS.md "within 30 days" --old "within 14 days"',
        "peer agent propose skills/refund/SKILL.md --file draft.md",
        "peer agent propose agent.toml --file routine.toml",
        'peer agent propose agents/greeter --file new.toml --instructions "Be brief."',
    ],
)
def propose(
    peer: LocalPeer,
    path: str,
    text: Annotated[str, Param(metavar="TEXT", is_text=True)] = "",
    *,
    old: Annotated[str, Param(metavar="TEXT")] = "",
    instructions: Annotated[str, Param(metavar="TEXT")] = "",
) -> Result[ProposedChange | Row]:
    """In an agent's turn, propose a change, or a new agent.

    Once the owner approves, TEXT is appended to PATH. At the owner's wish, PATH can be agent.toml,
    or agents/NAME for a new agent.

    Note: A missing file is created, and a new agent's agent.toml is TEXT. Without TEXT, those two
    paths show the syntax and the present file. Later briefings have the outcome.

    Args:
        old: Replace this passage instead, which the file must have exactly once.
        instructions: The AGENTS.md of a new agent.
    """
    if (
        is_definition(path)
        and not (text.strip() or old or instructions)
        and find_calling_turn(peer)
    ):
        usage = describe_usage(peer)
        return Result({"usage": usage}, map(Note, usage.splitlines()))
    proposal = propose_change(peer, path, text, old, instructions)
    line = f"You have already proposed this, and it is {proposal.state}."
    if proposal.state == "waiting":
        line = "Proposed. Tell your owner that it takes effect only once they approve it."
    return Result(proposal, [Note(line), *map(Note, proposal.steps)])  # Stdout is the final text.

"""`peer agent propose`: the command and tool with which an agent proposes an instruction."""

from __future__ import annotations

from typing import Annotated

from peer.agents.workspace.proposals import propose_change
from peer.agents.workspace.store import ProposedChange
from peer.home.local_peer import LocalPeer
from peer.interfaces.operation import Note, Result, Tool, operation
from peer.interfaces.parameters import Param


@operation(
    "agent propose",
    callers=("agent",),
    tools=[
        Tool(
            ["turn"],
            "propose_change",
            "Ask your owner to change your instructions (path: AGENTS.md) or a skill"
            " (skills/NAME/SKILL.md, whose first line says when to use it). `text` is appended,"
            " or replaces the exact passage `old`.",
        )
    ],
    examples=[
        'peer agent propose AGENTS.md "Never promise a delivery date."',
        'peer agent propose AGENTS.md "within 30 days" --old "within 14 days"',
        "peer agent propose skills/refund/SKILL.md --file draft.md",
    ],
)
def propose(
    peer: LocalPeer,
    path: str,
    text: Annotated[str, Param(metavar="TEXT", is_text=True)] = "",
    *,
    old: Annotated[str, Param(metavar="TEXT")] = "",
) -> Result[ProposedChange]:
    """In an agent's turn, propose an instruction or a skill.

    TEXT is appended to the file PATH, or creates it, once the owner has approved the diff with
    `peer approve`. Later briefings have the outcome.

    Args:
        old: Replace this passage instead, which the file must have exactly once.
    """
    proposal = propose_change(peer, path, text, old)
    line = f"You have already proposed this, and it is {proposal.state}."
    if proposal.state == "waiting":
        line = "Proposed. Tell your owner that it takes effect only once they approve it."
    return Result(proposal, [Note(line)])  # Stdout is the final text.

"""Read an agent's proposals, which are rows of the table `approval` in its own database.

    waiting  --approve-->  approved  --write-->  applied
    waiting  --deny----->  denied
    approved --the file has changed, or cannot be written-->  waiting

None is `open`, because the owner's approval is a row in the host's database. That row is
derived from this one, so a proposal follows its agent to another machine.

The `details` of a row have the `edit`, the `turn` that proposed it, the number of `failures`, the
approved `versions` of the file, and the turn that it was `decided_after`. A definition has its
`review` instead of versions, with the `basis` for which that was made, any `obstacle`, and the
`steps` that remain for the owner.
"""

from __future__ import annotations

from collections.abc import Container

from peer.agents.turns.store import TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.text import TypedRow, one_line
from peer.trust.approvals.store import Approval, ApprovalStore

PROPOSAL = "proposed_change"  # The kind of the approval, and of the journal's entry.
_SHOWN_TURNS = 3
_SCANNED_TURNS = 50
_PREVIEW_CHARS = 80


class ProposedChange(TypedRow):
    """A change to its instructions or its `agent.toml`, or a new agent, that an agent has proposed.

    Attributes:
        path: The file, relative to the agent's directory, or `agents/NAME`.
        text: The start of the new text.
        state: `waiting` for the owner, `approved` but not yet written, `applied` or `denied`.
        reason: The owner's reason for a denial, the reason why it waits again, or "".
        steps: The steps that it needs at a terminal, as of its proposal or its application.
    """

    path: str
    text: str
    state: str
    reason: str
    steps: list[str]


def list_proposals(agent: LocalPeer, *states: str) -> list[Approval]:
    """Return an agent's proposals in some states, the oldest of each state first."""
    store = agent.home[ApprovalStore]
    return [row for state in states for row in store.select(kind=PROPOSAL, state=state)]


def get_terminal_keys(row: Approval) -> list[str]:
    """Return the keys of `agent.toml` that keep a chat from approving a proposal."""
    return list(row.details.get("review", {}).get("terminal_keys", ()))


def describe_proposal(row: Approval) -> ProposedChange:
    """Return a stored proposal as its agent sees it."""
    path, text, *_ = row.details["edit"]
    preview = one_line(text, _PREVIEW_CHARS)
    steps = [] if row.state == "denied" else row.details.get("steps", [])
    if row.state == "applied":
        steps = [f"when it was applied: {step}" for step in steps]
    if row.state == "waiting" and (keys := get_terminal_keys(row)):
        steps = [f"a chat cannot approve {', '.join(keys)}; run `peer approve`", *steps]
    reason = row.reason or row.details.get("obstacle", "")
    return ProposedChange(path=path, text=preview, state=row.state, reason=reason, steps=steps)


def list_current_proposals(
    agent: LocalPeer, turn_ids: Container[int] | None = None
) -> list[ProposedChange]:
    """Return the unfinished proposals, and each outcome for three successful turns.

    With `turn_ids`, these are only the proposals of those turns.
    """
    decided = list_proposals(agent, "denied", "applied")
    turns = agent.home[TurnStore].list_own_turns(_SCANNED_TURNS) if decided else []
    done_ids = [turn.id for turn in turns if turn.outcome == "done"]
    horizon = done_ids[_SHOWN_TURNS - 1] if len(done_ids) >= _SHOWN_TURNS else 0
    recent = [row for row in decided if row.details["decided_after"] >= horizon]
    recent.sort(key=lambda row: -row.details["decided_after"])
    rows = [*list_proposals(agent, "waiting", "approved"), *recent]
    rows = [row for row in rows if turn_ids is None or row.details["turn"] in turn_ids]
    return [*map(describe_proposal, rows)]

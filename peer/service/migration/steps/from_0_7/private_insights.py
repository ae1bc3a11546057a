"""Keep the later insights of agents with private data from guests."""

from __future__ import annotations

from peer.service.migration.steps.stored_peer import StoredPeer

_MARK = b'"private_data":'


def mark_private_input(agent: StoredPeer) -> None:
    """Mark an agent that has written with private data, which its notes may still hold."""
    if not (agent.is_agent and agent.has_rows("item WHERE is_local AND instr(data, ?)", _MARK)):
        return
    agent.put_state("has_private_input", 1)
    if not agent.is_copy and agent.has_rows("item WHERE is_local AND kind = 'insight'"):
        agent.notes.append(
            f"{agent.name} has private data, so only your machines and agents read the new "
            "insights of your agents that do not export. Every member can still read the earlier "
            f"ones: review them with `peer knowledge feed {agent.name}`."
        )

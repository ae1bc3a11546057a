"""Tell whether a reader may lack restricted items, without examining each member."""

from __future__ import annotations

from hashlib import sha256

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.trust.governance.authorization import Authorization, get_authorization


def name_hosted_agents(peer: LocalPeer, authorization: Authorization) -> str:
    """Return a word for each agent that a peer hosts, which differs for a new holder of a name."""
    members = authorization.roster.members if authorization.roster else ()
    hosted = [member for member in members if member.host == peer.name and member.active]
    return " ".join(f"{member.name}:{member.reuse_count}" for member in hosted)


def is_backfill_due(peer: LocalPeer, authorization: Authorization) -> bool:
    """Return whether the hosted agents have changed since `backfill_new_agents` ran."""
    agents = name_hosted_agents(peer, authorization)
    return bool(agents) and agents != peer.home.state.get(state_keys.BACKFILLED_AGENTS)


def backfill_new_agents(peer: LocalPeer, authorization: Authorization) -> None:
    """Give each newly hosted agent the restricted items that this peer has received."""
    from peer.bus.mail.restricted import queue_backfill

    agents = name_hosted_agents(peer, authorization)
    with peer.home.transaction():
        earlier = (peer.home.state.get(state_keys.BACKFILLED_AGENTS) or "").split()
        for agent in agents.split():
            if agent not in earlier:
                queue_backfill(peer, peer.full_address(agent.partition(":")[0]))
        peer.home.state.put(state_keys.BACKFILLED_AGENTS, agents)


def summarize_copy_inputs(peer: LocalPeer) -> str:
    """Return a hash of the facts on which `queue_copies` depends. The day covers rare changes."""
    home, state = peer.home, peer.home.state
    ended = state_keys.ENDED_EPOCHS
    facts = (
        statistics.get_last_item_row_id(home.db),
        home.restricted.count_expired(),
        sorted(home.documents.get_digests()),
        sorted(get_authorization(peer).active_members),
        [(address, state.get(ended[address])) for address in state.list_suffixes(ended)],
        state.list_suffixes(state_keys.MUTED),
        state.age_days,
    )
    return sha256(ascii(facts).encode()).hexdigest()[:32]

"""Tell whether a reader may lack restricted items, without examining each member."""

from __future__ import annotations

from hashlib import sha256

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys, statistics
from peer.trust.governance.authorization import get_authorization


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

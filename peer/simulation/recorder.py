"""Read the messages, insights and reputations of a simulation from the homes of its peers."""

from __future__ import annotations

from collections import defaultdict

from peer.home.local_peer import LocalPeer
from peer.home.storage.statistics import get_last_item_row_id
from peer.knowledge.reputation.scores import ReputationScorer
from peer.simulation.results import (
    SimulatedInsight,
    SimulatedMessage,
    SimulatedReputation,
)
from soma_protocol import canonical
from soma_protocol.page import ALL

_MESSAGE_KINDS = ("note", "question", "answer", "alert")


class Recorder:
    """The observations of one run so far. Every `time_s` is in seconds from its start."""

    def __init__(self) -> None:
        self.messages: dict[str, SimulatedMessage] = {}
        self.insights: dict[str, SimulatedInsight] = {}
        self._scores: dict[tuple[str, str], list[tuple[int, float]]] = defaultdict(list)
        self._item_cursors: dict[str, int] = defaultdict(int)
        self._knowledge_cursors: dict[str, int] = defaultdict(int)

    def record_sent(self, peer: LocalPeer, time_s: int) -> list[tuple[str, bytes]]:
        """Record a peer's new items, and return the kind and the data of the published ones.

        They include the answers that a peer finds for its own question, which are never sent.
        """
        # An agent that has changed its machine has a new database, with its earlier items.
        cursor = peer.home.state.epoch if peer.folder else peer.address
        rows = peer.home.db.read(
            "SELECT id, kind, audience, auto, data FROM item NOT INDEXED"
            " WHERE row_id > ? AND author = ? ORDER BY row_id",
            self._item_cursors[cursor],
            peer.address,
        )
        self._item_cursors[cursor] = get_last_item_row_id(peer.home.db)
        for item_id, kind, audience, auto, data in rows:
            is_offer = kind == "insight" and auto
            is_known = item_id in self.messages or item_id in self.insights
            if is_offer or is_known or kind not in ("insight", *_MESSAGE_KINDS):
                continue
            fields = canonical.decode(data)
            text = fields.get("body", {}).get("text", "")
            if kind == "insight":
                reached_s = {peer.identity.cluster: time_s}
                self.insights[item_id] = SimulatedInsight(
                    item_id, time_s, peer.address, text, reached_s
                )
            else:
                self.messages[item_id] = SimulatedMessage(
                    item_id,
                    time_s,
                    peer.address,
                    audience,
                    "match" if auto and fields.get("body", {}).get("insights") else kind,
                    text,
                    fields.get("re"),
                    bool(auto),
                )
        return [(kind, data) for _, kind, audience, _, data in rows if audience == ALL]

    def record_arrivals(self, bridge: LocalPeer, time_s: int) -> None:
        """Record the insights that are new in the cluster of a bridge's identity."""
        rows = bridge.home.db.read(
            "SELECT row_id, id FROM node WHERE row_id > ? ORDER BY row_id",
            self._knowledge_cursors[bridge.address],
        )
        for row_id, item_id in rows:
            self._knowledge_cursors[bridge.address] = row_id
            if insight := self.insights.get(item_id):
                insight.reached_s.setdefault(bridge.identity.cluster, time_s)

    def sample_reputations(self, owner: LocalPeer, time_s: int) -> None:
        """Record the score of each author about whom an owner has evidence."""
        reputations = ReputationScorer(owner.home, owner.address).list_reputations()
        for author, reputation in reputations.items():
            sample = (time_s, round(reputation.expectation, 3))
            self._scores[owner.identity.cluster, author].append(sample)

    def list_reputations(self) -> list[SimulatedReputation]:
        """Return the sampled reputations, sorted by cluster and author."""
        return [
            SimulatedReputation(cluster, author, history[-1][1], history)
            for (cluster, author), history in sorted(self._scores.items())
        ]

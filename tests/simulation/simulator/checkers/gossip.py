"""Checkers for gossip and direct messages between clusters."""

from __future__ import annotations

from peer.home.storage import Home
from peer.home.storage.nodes import MAX_NODES
from soma_protocol import canonical, limits
from soma_protocol.governance.documents import is_below, is_in_scope
from soma_protocol.relay import cluster_of
from tests.simulation.simulator.checkers import Checker
from tests.simulation.simulator.instance import Instance
from tests.simulation.simulator.ledger import Message
from tests.simulation.simulator.world import World

FORWARDED_KINDS = ("answer", "insight")
WARM_UP_ROUNDS = 2  # By then every bridge has read its other home once.


class GossipChecker(Checker):
    """Check that gossip forwards every insight once.

    Delivery is required for insights that an honest member published, provided that an honest
    bridge is still running. A bridge must not forward an insight that it knows has already been
    forwarded. A sibling's insight must come down a hierarchy only if a question has its subject.
    """

    name = "gossip"

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._seen: dict[Instance, tuple[Home, int]] = {}

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        """Fail if a bridge forwarded an item that it knew had already been forwarded."""
        if not (
            instance.remote_identities
            and instance.honest
            and instance.has_changed(self.name, "forwarded_item")
        ):
            return
        home, newest = self._seen.get(instance, (None, 0))
        self._seen[instance] = instance.home, instance.newest_row_id(1)
        if home is not instance.home:  # A restored home may forward insights again.
            return
        duplicate = instance.home.db.read_one(
            "SELECT forwarded_item.id, item.id, first.author FROM item"
            " JOIN forwarded_item ON forwarded_item.relay = item.id"
            " JOIN forwarded_item AS known ON known.id = forwarded_item.id"
            " JOIN item AS first ON first.id = known.relay"
            " WHERE item.is_local = 1 AND item.row_id > ? AND first.row_id < item.row_id"
            " AND first.state <> 'new'"
            # A relay that was taken back from a lost epoch is not a new forward (KEEP-3).
            " AND item.id NOT IN (SELECT id FROM recovered_item)",
            newest,
        )
        if duplicate is not None:
            item_id, relay, first_bridge = duplicate
            self.fail(
                instance.name,
                f"wrongly forwarded item {item_id[:8]} again (in message {relay[:8]}) although "
                f"{first_bridge} had already forwarded it",
            )

    def on_run_end(self) -> None:
        """Check that insights reached the linked clusters."""
        members = self.world.list_live_members()
        if not self.world.quiet:
            return
        for bridge in members:
            for cluster, remote_identity in bridge.remote_identities.items():
                if _is_working_bridge(bridge, self.world.linked[cluster]):
                    for recipient in members:
                        if is_below(self.world.cluster, cluster):
                            self._check_matches(recipient, remote_identity)
                        self._check_insights_arrived(recipient, bridge, remote_identity)

    def _check_matches(self, recipient: Instance, upper_identity: Instance) -> None:
        """Check that the siblings' insights that were asked for have come down, and no others."""
        cluster = self.world.cluster
        nodes = upper_identity.home.nodes
        asked = {
            node.text.split()[-1]
            for node in nodes.list_by_author(None, ("question",), MAX_NODES)
            if node.is_public and is_in_scope(node.author, cluster)
        }
        for node in nodes.list_by_author(None, ("insight",), MAX_NODES):
            if is_in_scope(node.author, cluster) or is_below(cluster, cluster_of(node.author)):
                continue
            is_wanted = node.text.split()[-1] in asked
            if is_wanted != bool(recipient.home.nodes.get(node.id)):
                problem = "never received the match" if is_wanted else "received the unasked"
                self.fail(recipient.name, f"{problem} {node.id[:8]} of {node.author}")

    def _check_insights_arrived(
        self, recipient: Instance, bridge: Instance, remote_identity: Instance
    ) -> None:
        is_downward = any(
            is_below(self.world.cluster, cluster) for cluster in bridge.remote_identities
        )
        known = {row[0] for row in recipient.home.db.read("SELECT id FROM node")}
        for item_id, author in remote_identity.home.db.read(
            "SELECT id, author FROM node WHERE audience = 'all'"
            # An answer only travels back to the cluster that asked.
            f" AND kind IN {FORWARDED_KINDS} AND NOT EXISTS (SELECT 1 FROM edge"
            " JOIN node AS asked ON asked.id = edge.target WHERE edge.source = node.row_id"
            " AND link = 'answers' AND asked.kind = 'question' AND asked.author NOT LIKE ?)"
            " ORDER BY row_id",
            f"%@{self.world.cluster}",
        ):
            if is_downward and not is_below(self.world.cluster, cluster_of(author)):
                continue
            message = self._find_genuine_message(item_id, author)
            if item_id not in known and message is not None and message.round >= WARM_UP_ROUNDS:
                insight = f"{message.kind} {item_id[:8]} of {author} (round {message.round})"
                self.fail(
                    recipient.name,
                    f"gossip failed: never received {insight}, although {bridge.name} could have "
                    "forwarded it",
                )

    def _find_genuine_message(self, item_id: str, author: str) -> Message | None:
        """Return the ledger entry if an honest remote author really wrote the item."""
        name, _, cluster = author.partition("@")
        world = self.world.linked.get(cluster)
        message = None if world is None else world.ledger.messages.get(item_id)
        if world is None or message is None or message.author != name:
            return None
        return message if world.instances[name].honest else None


class QuestionRouteChecker(Checker):
    """Check that a question uses up a visit on each link, so that its route ends."""

    name = "question-routes"

    def on_run_end(self) -> None:
        """Inspect the questions that each honest bridge has forwarded."""
        for bridge in self.world.list_honest_members():
            if not (bridge.remote_identities and bridge.powered_on):
                continue
            for item_id, data in bridge.home.db.read(
                "SELECT node.id, item.data FROM node"
                " JOIN forwarded_item USING (id) JOIN item ON item.id = forwarded_item.relay"
                " WHERE item.is_local = 1 AND node.kind = 'question'"
            ):
                relay = canonical.decode(data).get("body", {})
                if (
                    relay.get("visits", 0) + len(relay.get("path", ()))
                    >= limits.question_visits_max
                ):
                    self.fail(bridge.name, f"gave question {item_id[:8]} too many visits")


class CrossClusterMailChecker(Checker):
    """Check that each cross-cluster message is processed, even if bridges fail.

    This covers the messages that an honest author still resends or considers received.
    `ExactlyOnceChecker` catches duplicates.
    """

    name = "cross-cluster-mail"

    def on_run_end(self) -> None:
        """Check that each message to another cluster was processed there."""
        if not (self.world.linked and self.world.quiet):
            return
        for author in self.world.list_honest_members():
            rows = author.home.db.read(
                "SELECT id, audience FROM item WHERE is_local = 1 AND state = 'paged' AND audience"
                " <> 'all' ORDER BY row_id"
            )
            for item_id, audience in rows:
                name, _, cluster = audience.partition("@")
                remote_world = self.world.linked.get(cluster)
                for recipient in remote_world.list_live_members() if remote_world else ():
                    if recipient.name == name and not recipient.processed[item_id]:
                        self.fail(author.name, f"{audience} never processed {item_id[:8]}")


def _is_working_bridge(instance: Instance, remote_world: World) -> bool:
    """Return whether a peer is also an honest, running member of the remote cluster."""
    return any(
        other.powered_on and other.is_member and other.honest
        for other in instance.remote_identities.values()
        if remote_world.instances.get(other.name) is other
    )

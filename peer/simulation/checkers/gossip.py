"""Knowledge crosses between clusters: all of it, once, and as what its author said."""

from __future__ import annotations

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.ledger import Message
from peer.simulation.world import World
from peer.storage import Home

CLAIM_KINDS = ("announcement", "answer", "insight")
WARM_UP_ROUNDS = 2  # until all who carry have looked at their other home for the first time


class GossipChecker(Checker):
    """What one cluster knows its neighbours know in the end; it is brought once, and is true.

    Asked of claims that an honest member published while somebody honest could carry them on, who
    is still there. Nobody brings what its home knows that somebody brought. What its author never
    said is disputed wherever it is known, where somebody else belongs to both clusters and can see
    that.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._seen: dict[Instance, tuple[Home, int]] = {}

    def after_operation(self, instance: Instance, operation: str, calls: int) -> None:
        if not (
            instance.remote_identities
            and instance.honest
            and instance.has_changed(self.name, "carried")
        ):
            return
        home, newest = self._seen.get(instance, (None, 0))
        self._seen[instance] = instance.home, instance.newest_row_id(1)
        if home is not instance.home:  # one that went back in time brings things again
            return
        again = instance.home.db.read_one(
            "SELECT carried.id, item.id, first.author FROM item"
            " JOIN carried ON carried.relay = item.id"
            " JOIN carried AS known ON known.id = carried.id"
            " JOIN item AS first ON first.id = known.relay"
            " WHERE item.mine = 1 AND item.n > ? AND first.n < item.n AND first.state <> 'new'",
            newest,
        )
        if again is not None:
            id_, relay, by = again
            self.fail(instance.name, f"brings {id_[:8]} in {relay[:8]}, which {by} had brought")

    def on_run_end(self) -> None:
        readers = [
            one for one in self.world.list_honest_members() if one.powered_on and self.world.linked
        ]
        for reader in readers:
            self._check_forgeries_disputed(reader)
        if not self.world.quiet:
            return
        for carrier in readers:
            for cluster, there in carrier.remote_identities.items():
                if _is_working_bridge(carrier, self.world.linked[cluster]):
                    for reader in readers:
                        self._check_claims_arrived(reader, carrier, there)

    def _check_claims_arrived(
        self, recipient: Instance, bridge: Instance, remote_identity: Instance
    ) -> None:
        known = {row[0] for row in recipient.home.db.read("SELECT id FROM node")}
        for id_, author in remote_identity.home.db.read(
            f"SELECT id, author FROM node WHERE audience = 'all' AND kind IN {CLAIM_KINDS} ORDER BY n"
        ):
            message = self._find_genuine_message(id_, author)
            if id_ not in known and message is not None and message.round >= WARM_UP_ROUNDS:
                what = f"{message.kind} {id_[:8]} of {author} (round {message.round})"
                self.fail(recipient.name, f"does not know {what}, and {bridge.name} could carry it")

    def _check_forgeries_disputed(self, recipient: Instance) -> None:
        for id_, author in recipient.home.db.read(
            "SELECT id, author FROM node WHERE id IN (SELECT id FROM carried)"
            " AND id NOT IN (SELECT target FROM edge WHERE link = 'refutes') ORDER BY n"
        ):
            name, _, cluster = author.partition("@")
            writer = self.world.linked[cluster].instances.get(name)
            is_false = self._find_genuine_message(id_, author) is None and (
                writer is None or writer.honest
            )
            if is_false and self._has_honest_bridge(cluster):
                self.fail(recipient.name, f"believes that {author} said {id_[:8]}")

    def _has_honest_bridge(self, cluster: str) -> bool:
        """Whether somebody honest belongs to a cluster, too, beside whoever lies about it."""
        for world in (self.world, *self.world.linked.values()):
            lies = any(
                not o.honest and cluster in o.remote_identities for o in world.instances.values()
            )
            there = world.linked.get(cluster)
            if (
                lies
                and there
                and not any(
                    o.powered_on and _is_working_bridge(o, there)
                    for o in world.list_honest_members()
                )
            ):
                return False
        return True

    def _find_genuine_message(self, item_id: str, author: str) -> Message | None:
        """What somebody honest said in another cluster; None where it did not."""
        name, _, cluster = author.partition("@")
        world = self.world.linked.get(cluster)
        message = None if world is None else world.ledger.messages.get(item_id)
        if world is None or message is None or message.author != name:
            return None
        return message if world.instances[name].honest else None


class CrossClusterMailChecker(Checker):
    """A message to another cluster is processed there, once, whatever becomes of who carries it.

    Asked of what an honest author's home still holds and offers, or holds to be received.
    """

    def on_run_end(self) -> None:
        for author in (
            self.world.list_honest_members() if self.world.linked and self.world.quiet else ()
        ):
            rows = author.home.db.read(
                "SELECT id, audience FROM item WHERE mine = 1 AND state = 'paged' AND audience"
                " <> 'all' ORDER BY n"
            )
            for id_, audience in rows:
                name, _, cluster = audience.partition("@")
                there = self.world.linked.get(cluster)
                reader = there.instances.get(name) if there else None
                if (
                    reader is None
                    or not reader.honest
                    or not reader.powered_on
                    or not reader.is_member
                ):
                    continue
                if reader.processed[id_] != 1:
                    times = reader.processed[id_]
                    self.fail(author.name, f"{id_[:8]} was processed {times} times by {audience}")


def _is_working_bridge(instance: Instance, remote_world: World) -> bool:
    """Whether it is there in the other cluster, too, and does there what the software does."""
    return any(
        other.powered_on and other.is_member and other.honest
        for other in instance.remote_identities.values()
        if remote_world.instances.get(other.name) is other
    )

"""Knowledge crosses between clusters: all of it, once, and as what its author said."""

from __future__ import annotations

from peer.simulation.checkers import Checker
from peer.simulation.instance import Instance
from peer.simulation.ledger import Message
from peer.simulation.world import World
from peer.storage import Home

CLAIMS = ("announcement", "answer", "insight")
began_rounds = 2  # until all who carry have looked at their other home for the first time


class Carried(Checker):
    """What one cluster knows its neighbours know in the end; it is brought once, and is true.

    Asked of claims that an honest member published while somebody honest could carry them on, who
    is still there. Nobody brings what its home knows that somebody brought. What its author never
    said is disputed wherever it is known, where somebody else belongs to both clusters and can see
    that.
    """

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self._seen: dict[Instance, tuple[Home, int]] = {}

    def after(self, instance: Instance, what: str, calls: int) -> None:
        if not (instance.others and instance.honest and instance.news(self.name, "carried")):
            return
        home, newest = self._seen.get(instance, (None, 0))
        self._seen[instance] = instance.home, instance.newest(1)
        if home is not instance.home:  # one that went back in time brings things again
            return
        again = instance.home.db.one(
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

    def settled(self) -> None:
        readers = [one for one in self.world.honest() if one.on and self.world.linked]
        for reader in readers:
            self._nothing_is_false(reader)
        if not self.world.quiet:
            return
        for carrier in readers:
            for cluster, there in carrier.others.items():
                if _carries(carrier, self.world.linked[cluster]):
                    for reader in readers:
                        self._all_is_known(reader, carrier, there)

    def _all_is_known(self, reader: Instance, carrier: Instance, there: Instance) -> None:
        known = {row[0] for row in reader.home.db.read("SELECT id FROM node")}
        for id_, author in there.home.db.read(
            f"SELECT id, author FROM node WHERE audience = 'all' AND kind IN {CLAIMS} ORDER BY n"
        ):
            message = self._said(id_, author)
            if id_ not in known and message is not None and message.round >= began_rounds:
                what = f"{message.kind} {id_[:8]} of {author} (round {message.round})"
                self.fail(reader.name, f"does not know {what}, and {carrier.name} could carry it")

    def _nothing_is_false(self, reader: Instance) -> None:
        for id_, author in reader.home.db.read(
            "SELECT id, author FROM node WHERE id IN (SELECT id FROM carried)"
            " AND id NOT IN (SELECT target FROM edge WHERE link = 'refutes') ORDER BY n"
        ):
            name, _, cluster = author.partition("@")
            writer = self.world.linked[cluster].instances.get(name)
            is_false = self._said(id_, author) is None and (writer is None or writer.honest)
            if is_false and self._is_watched(cluster):
                self.fail(reader.name, f"believes that {author} said {id_[:8]}")

    def _is_watched(self, cluster: str) -> bool:
        """Whether somebody honest belongs to a cluster, too, beside whoever lies about it."""
        for world in (self.world, *self.world.linked.values()):
            lies = any(not o.honest and cluster in o.others for o in world.instances.values())
            there = world.linked.get(cluster)
            if lies and there and not any(o.on and _carries(o, there) for o in world.honest()):
                return False
        return True

    def _said(self, id_: str, author: str) -> Message | None:
        """What somebody honest said in another cluster; None where it did not."""
        name, _, cluster = author.partition("@")
        world = self.world.linked.get(cluster)
        message = None if world is None else world.ledger.messages.get(id_)
        if world is None or message is None or message.author != name:
            return None
        return message if world.instances[name].honest else None


class Abroad(Checker):
    """A message to another cluster is processed there, once, whatever becomes of who carries it.

    Asked of what an honest author's home still holds and offers, or holds to be received.
    """

    def settled(self) -> None:
        for author in self.world.honest() if self.world.linked and self.world.quiet else ():
            rows = author.home.db.read(
                "SELECT id, audience FROM item WHERE mine = 1 AND state = 'paged' AND audience"
                " <> 'all' ORDER BY n"
            )
            for id_, audience in rows:
                name, _, cluster = audience.partition("@")
                there = self.world.linked.get(cluster)
                reader = there.instances.get(name) if there else None
                if reader is None or not reader.honest or not reader.on or not reader.member:
                    continue
                if reader.processed[id_] != 1:
                    times = reader.processed[id_]
                    self.fail(author.name, f"{id_[:8]} was processed {times} times by {audience}")


def _carries(one: Instance, there: World) -> bool:
    """Whether it is there in the other cluster, too, and does there what the software does."""
    return any(
        other.on and other.member and other.honest
        for other in one.others.values()
        if there.instances.get(other.name) is other
    )

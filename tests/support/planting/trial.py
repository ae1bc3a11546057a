"""Plant markers as some parties, and compare the places where they surface with the policy."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable

from peer import Peer
from peer.agents.turn import run_turn_in_process
from peer.home.local_peer import LocalPeer
from peer.trust.policy import Action, Party, classify, is_allowed
from soma_protocol.encrypted_fields import PUBLIC_FIELDS
from soma_protocol.messages import Insight, Question
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.canaries import Canaries
from tests.support.planting.documents import TOPIC, Marker, Planter
from tests.support.planting.exits import Exits
from tests.support.planting.world import AGENT, USER, World

TRUSTED = (Party.OWN_MACHINE, Party.OWN_AGENT, Party.TEAMMATE)
_MARKER = re.compile(r"(?=(c[a-f2-7]{11}))")
_EXEMPT_FIELDS = {"thread": "It is an id of fixed length, which every reply has to repeat."}
_ACTIONS = {
    "insight": Action.SHOW_INSIGHT,
    "endorsement": Action.COUNT_OPINION,
    "dispute": Action.COUNT_OPINION,
}


class Trial:
    """The markers of some parties in one world.

    Attributes:
        exits: The texts that have left the user's machine so far.
    """

    def __init__(self, world: World, *parties: Party) -> None:
        """Send the user's own items, to which the parties can then refer."""
        self.world = world
        self.planters = [Planter(world, party) for party in parties]
        self.exits = Exits(world, self.planters)
        authors = [world.authors[party] for party in parties]
        assert [classify(world.user, author.address) for author in authors] == list(parties)
        self._problems = ""
        self._senders = [_get_local_name(world, author) for author in authors]
        world.parents["note"] = self._send_notes()
        for body in (Question(text=f"Which {TOPIC}?"), Insight(text=f"Grease the {TOPIC}.")):
            world.parents[body.kind] = world.send_on_current_share(USER, ALL, body).ids[0]
        self.deliver()
        world.tick_on_current_share(AGENT)
        run_turn_in_process(
            world.peers[AGENT], lambda turn: None, Peer.from_local
        )  # The question has woken it.

    def _send_notes(self) -> str:
        """Write to each party, or to a teammate instead of a pool worker; return the last id."""
        for planter in self.planters:
            party = Party.TEAMMATE if planter.party is Party.POOL_WORKER else planter.party
            sent = self.world.send_on_current_share(USER, self.world.authors[party].address, "Hi.")
        return sent.ids[0]

    def deliver(self) -> None:
        """Tick the parties and the user's peer, until the items have arrived."""
        self.world.sync(*self._senders, USER, rounds=3)

    def plant_items(self, kinds: Iterable[str]) -> None:
        """Send items of some kinds, alone and in reply to the user's."""
        for planter in self.planters:
            planter.send_items(kinds)
            planter.send_items(["note", "answer", "research"], self.world.parents["note"])
            planter.send_items(["note", "answer", "research"], self.world.parents["question"])
            # With these fields, a note is an earlier step's answer, and a question waits for one.
            planter.send_items(["note", "question"], source=None, after=None)
            opinions = ["endorsement", "dispute", "retraction"]
            planter.send_items(opinions, self.world.parents["insight"])
            unscoped = dict.fromkeys(("repository", "squad", "triggers", "contributors", "task"))
            planter.send_items(["insight", "question"], **unscoped)
            planter.send_items(["insight"], **unscoped, supersedes=[self.world.parents["insight"]])
        self.deliver()

    def plant_files(self, *, includes_invalid: bool = True) -> None:
        """Forge the other files of the parties in this cluster, which cannot tick afterwards."""
        self.world.parents["note"] = self._send_notes()  # Only then are their receipts read.
        self.world.sync(*self._senders)
        for planter in self.planters:
            if planter.party is Party.LINKED:
                continue
            for _ in planter.write_invalid_files() if includes_invalid else ():
                self.world.sync(USER)
                problems = homes.list_problems(self.world.user)
                if _MARKER.search(repr(problems)) and repr(problems) != self._problems:
                    self._problems = repr(problems)
                    self.exits.run_commands("status attention")
            planter.write_own_documents()
        self.world.sync(USER, AGENT, rounds=2)

    def find_arrivals(self) -> dict[Marker, set[str]]:
        """Return the exits at which each marker has surfaced."""
        arrivals = defaultdict[Marker, set[str]](set)
        markers = self._list_markers()
        for name, texts in self.exits.texts.items():
            for marker in markers.keys() & _MARKER.findall("\n".join(texts)):
                arrivals[markers[marker]].add(name)
        return arrivals

    def list_arrived(self, party: Party, exit_name: str) -> set[str]:
        """Return the fields of a party, such as `note text`, that an exit has shown."""
        return {
            f"{marker.document} {marker.field}"
            for marker, exits in self.find_arrivals().items()
            if marker.party is party and exit_name in exits
        }

    def list_leaks(self) -> list[str]:
        """Describe each marker that has surfaced against the policy, or that the host can read."""
        leaks = [
            f"{marker.document} {marker.field}: {', '.join(sorted(forbidden))}"
            for marker, exits in self.find_arrivals().items()
            if (forbidden := [name for name in exits if not _is_allowed(marker, name)])
        ]
        canaries = Canaries()
        canaries.values = {marker: marker for marker in self._list_markers()}
        readable = map(self._list_markers().__getitem__, canaries.search(self.world.versions))
        leaks += [
            f"{marker.document} {marker.field}: host"
            for marker in readable
            if not _is_public(marker)
        ]
        return sorted(leaks)

    def _list_markers(self) -> dict[str, Marker]:
        return {text: place for each in self.planters for text, place in each.markers.items()}


def _is_public(marker: Marker) -> bool:
    """Return whether a marker is in the documented metadata of a heartbeat."""
    path = f"{marker.document}.{marker.field}".removeprefix("invalid.").split(".")
    return path[0] == "heartbeat" and path[1] in (*PUBLIC_FIELDS, "unknown field")


def _is_allowed(marker: Marker, exit_name: str) -> bool:
    if marker.field in _EXEMPT_FIELDS:
        return True
    is_task = marker.document.startswith("task")
    action = Action.SHOW_TASK if is_task else _ACTIONS.get(marker.document, Action.SHOW_TEXT)
    if exit_name == "publication" and marker.field.endswith("learned"):
        action = Action.PUBLISH_LESSON
    return exit_name != "process" and is_allowed(action, [marker.party])


def _get_local_name(world: World, author: LocalPeer) -> str:
    return author.name if author.name in world.peers else "to-far"

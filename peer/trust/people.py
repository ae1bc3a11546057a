"""Store the people whom the owner has invited to a chat bot (PEOPLE-1).

Such a person has no key. The machine that reads the bot signs their messages and decisions, and
names them in `from_person`. Their rights come only from the agents that list their name.

Each of the owner's machines keeps its own changes, and sends them to the others. A reader merges
these lists: for each name, the latest invitation counts, in its most advanced state. A removal
therefore wins over a concurrent use of the code. Of a revoked machine's list, the removals
count, and the entries that had arrived by the time that the revocation names.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Annotated, Literal, get_args

from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.messages import Signer
from peer.trust.members import is_stolen_key
from peer.trust.policy import build_classifier
from soma_protocol import wire
from soma_protocol.records import record
from soma_protocol.wire import Between, Matches, PeerName

MAX_PEOPLE = 100  # Removed names count too, and all of them fit into one item.
PersonState = Literal["invited", "joined", "removed"]
_Number = Annotated[str, Matches(r"[0-9]*", 20)]
_Time = Annotated[int, Between(0, 1 << 45)]


@record(kw_only=True)
class Person:
    """An invitation to the chat, and its outcome. Times are Unix times in milliseconds.

    Attributes:
        name: The name under which agents list the person.
        invited_at: The time of the invitation, which tells it from earlier ones for that name.
        code_hash: The SHA-256 hash of the code in hex, until that is used.
        service: The chat service in which the code was used.
        user: That service's ID of the person.
        start: That service's ID of the message with the code. Only later ones count.
        joined_at: The time at which the code was used.
    """

    name: PeerName
    state: PersonState
    invited_at: _Time
    code_hash: Annotated[str, Matches(r"[0-9a-f]*", 64)] = ""
    service: Literal["", "telegram", "discord"] = ""
    user: _Number = ""
    start: _Number = ""
    joined_at: _Time = 0


def load_people(host: LocalPeer) -> dict[str, Person]:
    """Return the people of a machine's owner by name, including the removed ones."""
    authors = host.home.state.list_suffixes(state_keys.PEOPLE)
    return _merge(person for author in authors for person in load_people_entries(host, author))


def list_joined(host: LocalPeer, service: str = "") -> list[Person]:
    """Return the people who can use the bot of one service, or of any."""
    people = load_people(host).values()
    return [each for each in people if each.state == "joined" and service in ("", each.service)]


def load_people_entries(host: LocalPeer, author: str) -> tuple[Person, ...]:
    """Return the valid entries of the machine with a full address, as far as they have arrived."""
    return tuple(_load_entries(host, author))


def save_people_entries(host: LocalPeer, author: str, key: str, people: Iterable[Person]) -> None:
    """Merge entries into the list of one of the owner's machines. Requires a transaction.

    Args:
        host: The local machine.
        author: The full address of the machine that has made the changes.
        key: The key with which it has signed them, or "" for the local machine.
        people: The entries.
    """
    earlier, signer = _load_entries(host, author), Signer(author, key, host.clock.wall_ms())
    merged = _merge([*earlier, *people]).values()
    if rows := [[wire.dump(person), *earlier.get(person, signer)] for person in merged]:
        host.home.state.put(state_keys.PEOPLE[author], json.dumps(rows))
    if version := host.home.state.get(state_keys.RULES_VERSION):  # The tick then binds new names.
        host.home.state.put(state_keys.RULES_VERSION, version + 1)


def _load_entries(host: LocalPeer, author: str) -> dict[Person, Signer]:
    rows = json.loads(host.home.state.get(state_keys.PEOPLE[author]) or "[]")
    entries = {wire.trusted(Person, fields): Signer(*origin) for fields, *origin in rows}
    return {
        person: signer
        for person, signer in entries.items()
        if person.state == "removed"
        or not (signer.key and is_stolen_key(host, author, signer.key))
        or build_classifier(host).is_kept(signer)
    }


def _merge(entries: Iterable[Person]) -> dict[str, Person]:
    def rank(person: Person) -> tuple[str, int, int, int, str]:
        progress = get_args(PersonState).index(person.state)
        # If two bots have accepted one code, its first use counts.
        return person.name, person.invited_at, progress, -person.joined_at, person.user

    return {person.name: person for person in sorted(entries, key=rank)}

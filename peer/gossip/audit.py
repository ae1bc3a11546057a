"""What other members say they brought from my other cluster, compared with what stands there."""

from __future__ import annotations

from typing import Any

from peer.gossip.link import Link
from peer.governance.authorization import get_authorization
from peer.storage import ingest
from soma_protocol import canonical
from soma_protocol.messages import Dispute, Item, Relay, load_stored_item
from soma_protocol.page import ALL, TYPE, Stream
from soma_protocol.relay import cluster_of
from soma_protocol.signing import pre_auth_encode

MAX_RELAYS_PER_TICK = 1_000  # at relays, in a tick


def audit_other_bridges(link: Link) -> int:
    """Dispute what others say they brought from there and cannot be true; how much that was.

    A key that its author never had, or another page than the one that stands there. That I do
    not see something proves nothing: I may be behind.
    """
    home = link.peer.home
    name = f"link-checked:{link.source}"
    # What came after my other self looked last may rest on a list of members that it has not seen.
    until_ms = link.remote.home.state.get_int("tick_began")
    relays = home.relays.list_received_relays(
        home.state.get_int(name), until_ms, MAX_RELAYS_PER_TICK
    )
    if not relays:
        return 0
    said: list[Item] = []
    told: list[tuple[str, str]] = []
    for _, data in relays:
        item = load_stored_item(data, understood=True)
        assert isinstance(item.body, Relay)
        signed = item.body.page["signed"]
        why = _detect_forgery(link, signed) if cluster_of(signed["author"]) == link.source else None
        if why is not None:  # of what is known over there only who brought it so is to blame
            inside = home.relays.list_relay_items(item.id)
            false = sorted(set(inside) - link.remote.home.knowledge.get_many(inside).keys())
            disputes = [link.compose(Dispute(because=why), re=id_) for id_ in false]
            said += [one for one in disputes if one is not None]
            told.append((item.head.author, why))
    with home.transaction(durable=bool(said)):
        home.sent.add(said, ALL, link.peer.clock.wall_ms())
        for one in said:
            ingest.ingest_knowledge(link.peer, one, ALL)
        for carrier, why in told:
            home.notices.open(
                f"carried:{carrier}",
                "human",
                f"{carrier} brought what cannot be true: {why}",
                f"ask its owner; a steward ends it with `peer link remove {link.source}`",
                link.peer.clock.wall_ms(),
            )
        home.state.put(name, relays[-1][0])
    return len(said)


def _detect_forgery(link: Link, signed: dict[str, Any]) -> str | None:
    """Why a page, that is said to be of my other cluster, cannot be."""
    author = signed["author"]
    key = signed["key"]
    known = link.remote.home
    stream = known.received.get_stream(Stream(author, key, signed["epoch"], ALL))
    held = stream and known.received.get_page(stream.row_id, signed["seq"])
    if held:
        digest = canonical.sha256_hex(pre_auth_encode(TYPE, canonical.encode(signed)))
        is_same = held.digest == digest
        return None if is_same else f"{author} published another page at that place"
    if any(one.key == key for one in known.received.list_streams(author, ALL)):
        return None  # it had this key, whoever is a member now
    member = get_authorization(link.remote).find_member(link.remote.short_name(author))
    state = None if member is None else member.get_key_state(key)
    if author == link.remote.address and key == link.remote.signer.key:
        state = "active"
    if state is None:
        return f"{author} never had the key that signed it"
    if state == "compromised":
        return f"a steward declared the key of {author} compromised that signed it"
    return None

"""Audit other bridges by comparing their gossip with the source cluster's own pages."""

from __future__ import annotations

from typing import Any

from peer.core import ingest
from peer.gossip.link import Link
from peer.governance.authorization import get_authorization
from peer.storage import state_keys
from soma_protocol import canonical
from soma_protocol.messages import Dispute, Item, Relay, load_stored_item
from soma_protocol.page import ALL, TYPE, Stream
from soma_protocol.relay import cluster_of
from soma_protocol.signing import pre_auth_encode

MAX_RELAYS_PER_TICK = 1_000


def audit_other_bridges(link: Link) -> int:
    """Dispute forged items that other bridges claim to have forwarded from the link's source.

    A page is forged if its key never belonged to its author, or if the source cluster has a
    different page with that sequence number. A page that is merely unknown proves nothing, because
    the local copy of the source cluster may be behind.

    Returns:
        The number of disputes published.
    """
    home = link.peer.home
    cursor_key = state_keys.LINK_AUDIT_CURSOR[link.source]
    # A relay that arrived after the remote identity's last tick may depend on a roster that the
    # identity has not seen yet.
    until_ms = link.remote.home.state.get(state_keys.TICK_STARTED_AT)
    relays = home.relays.list_received_relays(
        home.state.get(cursor_key), until_ms, MAX_RELAYS_PER_TICK
    )
    if not relays:
        return 0
    disputes_to_send: list[Item] = []
    offenders: list[tuple[str, str]] = []
    for _, data in relays:
        item = load_stored_item(data, understood=True)
        assert isinstance(item.body, Relay)
        signed = item.body.page["signed"]
        reason = (
            _detect_forgery(link, signed) if cluster_of(signed["author"]) == link.source else None
        )
        if reason is not None:
            # Items that the source cluster also has are genuine; only the bridge is to blame.
            item_ids = home.relays.list_relay_items(item.id)
            forged_ids = sorted(
                set(item_ids) - link.remote.home.knowledge.get_many(item_ids).keys()
            )
            disputes = [link.compose(Dispute(reason=reason), re=item_id) for item_id in forged_ids]
            disputes_to_send += [dispute for dispute in disputes if dispute is not None]
            offenders.append((item.head.author, reason))
    with home.transaction(durable=bool(disputes_to_send)):
        home.sent.add(disputes_to_send, ALL, link.peer.clock.wall_ms())
        for dispute in disputes_to_send:
            ingest.ingest_knowledge(link.peer, dispute, ALL)
        for bridge, reason in offenders:
            home.problems.open(
                "forged_page",
                "critical",
                f"bridge {bridge} forwarded a forged page: {reason}",
                "contact its owner; a steward can remove the link with `peer network link remove "
                f"{link.source}`",
                link.peer.clock.wall_ms(),
                bridge,
            )
        home.state.put(cursor_key, relays[-1][0])
    return len(disputes_to_send)


def _detect_forgery(link: Link, signed: dict[str, Any]) -> str | None:
    """Return the reason why a page cannot come from the source cluster, or None."""
    author = signed["author"]
    key = signed["key"]
    remote_home = link.remote.home
    stream = remote_home.received.get_stream(Stream(author, key, signed["epoch"], ALL))
    stored_page = stream and remote_home.received.get_page(stream.row_id, signed["seq"])
    if stored_page:
        digest = canonical.sha256_hex(pre_auth_encode(TYPE, canonical.encode(signed)))
        is_same = stored_page.hash == digest
        return None if is_same else f"{author} published a different page with that sequence number"
    if any(feed.key == key for feed in remote_home.received.list_streams(author, ALL)):
        return None  # The author did use this key, whatever the current roster says.
    member = get_authorization(link.remote).find_member(link.remote.short_name(author))
    state = None if member is None else member.get_key_state(key)
    if author == link.remote.address and key == link.remote.signer.key:
        state = "active"
    if state is None:
        return f"the signing key never belonged to {author}"
    if state == "compromised":
        return f"a steward declared this signing key of {author} compromised"
    return None

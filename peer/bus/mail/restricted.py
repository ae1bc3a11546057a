"""Store restricted items, and copy them to their readers in direct messages (READER-1, READER-3).

Every member has the cluster key, so a restricted item never enters the feed. Its author wraps it in
a `Copies` item for each reader, which is encrypted for that reader like any direct message. The
wrapped item has the same id everywhere, so it can be rated, superseded and retracted as usual.

The author remembers, for each reader, the last item that it has considered. It starts again if the
reader's rights change, or the reader may have lost items. A machine that joins later and a squad
that is added later thus get the earlier items in the same way as new ones.

An author can be offline when an agent is added. The agent's host therefore passes on what it has
received from its user's other peers. That takes no further trust, because it holds the agent's key.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import groupby

from peer.bus.delivery import pushes
from peer.bus.delivery.pending import send_messages
from peer.bus.delivery.remote_epochs import get_ended_epochs
from peer.bus.mail.exports import decide_export, may_quote_mail, name_readers
from peer.bus.mail.knowledge_bodies import DEFAULT_REASON
from peer.home import ingest
from peer.home.agent_facts import is_agent_home
from peer.home.caller import get_agent_name
from peer.home.item_kinds import load_stored_item
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust import audiences
from peer.trust.governance import charter_rules
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import Action, build_classifier, classify
from peer.trust.private_work import has_private_input, restrict_to_owner
from soma_protocol import canonical, limits
from soma_protocol.errors import HumanNeededError, RuleError, ShareError, UsageError
from soma_protocol.messages import (
    RESTRICTED_KINDS,
    Body,
    Copies,
    Dispute,
    Endorsement,
    Erasure,
    Insight,
    Item,
    ItemHead,
    Restriction,
    Retraction,
    Sharing,
    build_item,
    item_hash,
    parse_item,
)
from soma_protocol.names import get_worker_pool
from soma_protocol.page import ALL, RESTRICTED, Stream
from soma_registry.batch import get_batching

_MAX_COPIED_BYTES = limits.item_bytes_max - 1_000  # The rest is for the head of the wrapper.
_BACKFILLED_KINDS = (Insight.kind, Endorsement.kind, Dispute.kind, Retraction.kind)
_BACKFILL_EPOCH = "backfill"  # Its stream has no pages, and only records the author's key.


def choose_restriction(peer: LocalPeer, body: Body, re: str | None) -> Restriction | None:
    """Return the restriction of an item that the caller publishes, or None if it is for all.

    Args:
        peer: The author.
        body: The item's body.
        re: The id of the item that it rates or withdraws, whose restriction it inherits.

    Raises:
        UsageError: The reason of a retraction would bring private work to every member.
    """
    if not isinstance(body, Insight):
        return _restrict_reaction(peer, body, re) if re and body.kind in RESTRICTED_KINDS else None
    if body.source:
        return Restriction(owner=peer.address, repository=body.repository, squad=body.squad)
    task = peer.caller.task
    if task or (get_agent_name(peer.caller) and not is_agent_home(peer.home)):
        return Restriction(owner=(task and task.owner) or peer.address, repository=body.repository)
    if has_private_input(peer) and not decide_export(peer, body, None):
        return restrict_to_owner(peer, body.repository)
    originals = (audiences.find_restriction(peer, id) for id in body.supersedes + body.derived_from)
    return next(filter(None, originals), None)


def _restrict_reaction(peer: LocalPeer, body: Body, target_id: str) -> Restriction | None:
    """Return the restriction of an opinion, a retraction or an erasure. A reason is free text."""
    has_reason = isinstance(body, Dispute | Retraction) and body.reason not in ("", DEFAULT_REASON)
    is_private = has_reason and has_private_input(peer)
    restriction = audiences.find_restriction(peer, target_id)
    if not is_private:
        return restriction
    if isinstance(body, Dispute):
        own = restrict_to_owner(peer)
        is_own = restriction and audiences.have_same_user(peer, restriction.owner, own.owner)
        return restriction if is_own else own
    if restriction is None and not decide_export(peer, body, target_id):
        raise UsageError(
            f"every member reads this retraction, but the work of {peer.name} is private",
            "repeat it without a reason",
        )
    return restriction


def name_insight_readers(agent: LocalPeer, *, is_exported: bool) -> str:
    """Return a noun phrase for those who can read the insights of an agent's running turn."""
    is_exported = is_exported and not may_quote_mail(agent)
    if is_exported or not agent.home.state.has(state_keys.HAS_PRIVATE_INPUT):
        return name_readers(agent, is_exported=is_exported)
    squads = [
        f"the squad {name}"
        for name in audiences.list_reading_squads(agent, restrict_to_owner(agent))
    ]
    return ", and ".join(["only your owner's machines and agents", *squads])


def store_restricted(peer: LocalPeer, item: Item) -> None:
    """Store an item of the local peer for `queue_copies`. Must be called inside a transaction.

    It never waits for approval, because the request would show it to a steward.

    Raises:
        HumanNeededError: The charter forbids the publication of its kind.
        UsageError: The item is too large.
    """
    charter_rules.require_not_forbidden(peer, item, ALL)
    if len(item.data) >= _MAX_COPIED_BYTES:
        raise UsageError(f"the item has {len(item.data)} bytes; shorten it, or share it in parts")
    peer.home.restricted.add_own(item, peer.clock.wall_ms())
    ingest.ingest_knowledge(peer, item, RESTRICTED)
    audiences.apply_sharing(peer, item, peer.signer.key)


def find_blocking_rule(peer: LocalPeer, kind: str, audience: str, *, by_user: bool) -> str:
    """Return the charter's rule that keeps restricted items with their owner's peers, or ""."""
    for address in (ALL, audience):
        decision = charter_rules.evaluate_policy(peer, kind, address, by_user=by_user)
        if decision.verdict in ("approve", "forbidden"):
            return decision.rule
    return ""


def _may_copy(peer: LocalPeer, item: Item, reader: str) -> bool:
    head = item.head
    assert head.restriction is not None
    if isinstance(item.body, Erasure):
        return audiences.may_have_read(peer, reader, head.restriction)
    # The reader might not get the later decision, whose author can be offline or removed.
    if isinstance(item.body, Sharing) and item.body.version < audiences.get_sharing_version(
        peer, head.restriction
    ):
        return False
    if not (
        audiences.may_read_restricted(peer, reader, head.restriction)
        or _retracts_copy(peer, item, reader)
    ):
        return False
    is_owner = audiences.have_same_user(peer, reader, head.restriction.owner)
    return is_owner or not find_blocking_rule(peer, head.kind, reader, by_user=head.is_by_user)


def _retracts_copy(peer: LocalPeer, item: Item, reader: str) -> bool:
    """Return whether an item retracts one that a former reader got. Its reason may quote that."""
    head = item.head
    assert head.restriction is not None
    target = peer.home.restricted.get(head.re or "") if isinstance(item.body, Retraction) else None
    return (
        target is not None
        and canonical.decode(target)["at"] <= peer.home.state.get(_get_copy_key(head, reader))
        and audiences.may_have_read(peer, reader, head.restriction)
    )


def _get_copy_key(head: ItemHead, reader: str) -> state_keys.IntKey:
    """Return the key of the time of a reader's latest item with the same restriction."""
    scope = head.restriction
    assert scope is not None
    return state_keys.LATEST_COPY_AT[f"{reader} {scope.owner} {scope.squad} {scope.repository}"]


def queue_copies(peer: LocalPeer, *, may_wait: bool = False) -> list[str]:
    """Queue the copies that readers lack, and return those readers' full addresses.

    Args:
        peer: The author, which must be allowed to act.
        may_wait: Whether the copies may wait for a push that is made for another reason.
    """
    store = peer.home.restricted
    readers = []
    for name in sorted(get_authorization(peer).active_members - {peer.name}):
        reader = peer.full_address(name)
        stamp = _summarize_reader(peer, reader)
        if get_worker_pool(name) or store.is_current(reader, stamp):
            continue
        with peer.home.transaction():
            items = (load_stored_item(data, True) for data in store.take_new(reader, stamp))
            copies = [item for item in items if _may_copy(peer, item, reader)]
            for item in copies:
                if not isinstance(item.body, Erasure | Retraction):
                    peer.home.state.put(_get_copy_key(item.head, reader), item.head.at)
            wrappers = list(_wrap(peer, copies))
            peer.home.sent.add(wrappers, reader, peer.clock.wall_ms())
            for wrapper in wrappers if may_wait else ():
                pushes.defer_item(peer, wrapper.id)
        if wrappers:
            readers.append(reader)
    return readers


def queue_backfill(host: LocalPeer, agent: str) -> None:
    """Queue the restricted items of the user's other peers for a host's agent, by its address.

    Must be called inside a transaction.
    """
    classifier = build_classifier(host)
    received = sorted(host.home.restricted.list_received(), key=lambda row: row[:2])
    for (author, key), rows in groupby(received, lambda row: row[:2]):
        is_own = classifier.has_same_user(author) and classifier.is_valid_signer(author, key)
        if is_own and author != agent:
            items = (load_stored_item(data, True) for _, _, data in rows)
            copies = (item for item in items if _may_copy(host, item, agent))
            host.home.sent.add([*_wrap(host, copies, key)], agent, host.clock.wall_ms())


def _summarize_reader(peer: LocalPeer, reader: str) -> str:
    """Hash the facts after whose change a reader may lack earlier items."""
    squads = audiences.list_machine_squads(peer, reader)
    member = get_authorization(peer).find_member(peer.short_name(reader))
    facts = (
        squads,
        audiences.identify_user(peer, peer.address),
        classify(peer, reader).name,
        [share for share in audiences.list_shares(peer) if share[1] in squads],
        find_blocking_rule(peer, Insight.kind, reader, by_user=False),
        member and (member.reuse_count, member.host),
        sorted(get_ended_epochs(peer, reader)),
        peer.home.sent.find_last_expired("copies", reader),
    )
    return hashlib.sha256(ascii(facts).encode()).hexdigest()[:16]


def _wrap(peer: LocalPeer, items: Iterable[Item], key: str | None = None) -> Iterator[Item]:
    batches: list[list[Item]] = []
    free_bytes = 0
    for item in items:
        if len(item.data) >= free_bytes:
            batches.append([])
            free_bytes = _MAX_COPIED_BYTES
        batches[-1].append(item)
        free_bytes -= len(item.data) + len(",")
    for batch in batches:
        salt = canonical.encode_base32(peer.entropy.random_bytes(16))
        head = ItemHead(
            author=peer.address, kind=Copies.kind, salt=salt, at=peer.clock.wall_ms(), auto=True
        )
        values = tuple(canonical.decode(each.data) for each in batch)
        yield build_item(head, Copies(items=values, key=key))


def flush_copies(peer: LocalPeer) -> bool:
    """Write the copies that readers lack, or return False if the next tick has to do that."""
    readers = queue_copies(peer)
    with suppress(ShareError, HumanNeededError):
        with get_batching(peer.share).batch():
            for reader in readers:
                send_messages(peer, reader)
        return True
    return False


def _check_backfill(peer: LocalPeer, wrapper: Item, body: Copies) -> str:
    """Return the author of the items that an agent's host passes on, or raise `RuleError`."""
    sender = wrapper.head.author
    classifier = build_classifier(peer)
    is_from_host = get_authorization(peer).get_host(peer.name) == peer.short_name(sender)
    if not (is_from_host and classifier.allows(Action.DECLARE_RULE, sender, item_id=wrapper.id)):
        raise RuleError("READER-3", "only an agent's host may send another author's items")
    author = body.items[0].get("author") if body.items else None
    if not isinstance(author, str) or author == peer.address:
        raise RuleError("READER-3", "the copies name no other peer as their author")
    if any(value.get("kind") not in _BACKFILLED_KINDS for value in body.items):
        raise RuleError("READER-3", "a host may pass on only insights and opinions")
    return author


def unwrap_copies(peer: LocalPeer, wrapper: Item) -> list[Item]:
    """Store the items of a received `Copies`, and return the new ones. Requires a transaction.

    Raises:
        RuleError: An item is invalid, has another author, or may not be copied (READER-3).
    """
    assert isinstance(wrapper.body, Copies)
    home, author = peer.home, wrapper.head.author
    if not get_authorization(peer).admits(author) or get_worker_pool(author):
        raise RuleError("READER-3", "only a permanent member of the cluster may send copies")
    stream_row_id = None
    if key := wrapper.body.key:
        author = _check_backfill(peer, wrapper, wrapper.body)
        stream = Stream(author, key, _BACKFILL_EPOCH, RESTRICTED)
        stream_row_id = home.received.ensure_stream(stream, epoch_ended=True).row_id
    new_items = []
    for value in wrapper.body.items:
        data = canonical.encode(value)
        item = parse_item(value, data, item_hash(data), author)
        head = item.head
        if not (item.body and head.restriction and head.kind in RESTRICTED_KINDS):
            raise RuleError("READER-3", "a copy is not a valid restricted item")
        if item.hash in home.erasures.get_erased_hashes(author):
            continue
        if home.restricted.add_received(item, wrapper.id, stream_row_id):
            new_items.append(item)
        if isinstance(item.body, Erasure):
            home.erasures.erase(author, item.body.items, home.state.age_days, is_local=False)
        if isinstance(item.body, Sharing):
            audiences.apply_sharing(peer, item, home.messages.get(wrapper.id, cancelled=True).key)
    home.restricted.empty_wrapper(wrapper)
    erased = home.erasures.get_erased_hashes(author)
    return [item for item in new_items if item.hash not in erased]

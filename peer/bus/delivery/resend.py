"""Give an agent's new key the messages that its earlier key has not handled (HOSTED-10).

Only the sender knows these for certain, because the agent may have continued from an old copy or
from none. A question is handled once it has its last reply. Any other message is also handled once
a receipt reports it as processed. This runs in a tick, after the replies have been received.

Another user who is given the name of an agent or a machine gets none of its earlier mail.
"""

from __future__ import annotations

from contextlib import suppress

from peer.bus.delivery.agent_keys import describe_holder
from peer.home.encryption import keyring
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.resending import ResendStore
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.escalations import compose_automatic
from peer.trust.policy import may_inherit_agent
from soma_protocol import limits
from soma_protocol.errors import RuleError, ShareError
from soma_protocol.governance.documents import SUPERSEDED_STATES
from soma_protocol.messages import Handled
from soma_protocol.peer_documents import Receipt, verify_receipt
from soma_registry import inbox, outbox, peer_folder
from soma_registry.layout import PageName


def resend_unhandled(peer: LocalPeer, address: str) -> None:
    """Replace all pages for an agent that has a new key by its unhandled messages.

    If the name has passed to another user's agent, those messages expire instead.

    Raises:
        ShareError: The shared folder cannot be read.
    """
    home, name = peer.home, peer.short_name(address)
    authorization = get_authorization(peer)
    assert authorization.roster is not None
    key, host, *_ = (home.state.get(state_keys.AGENT_HOLDER[address]) or "").split()
    receipt = _fetch_last_receipt(peer, name, key)
    _remove_open_pages(peer, address)
    now_ms = peer.clock.wall_ms()
    with home.transaction():
        if receipt is not None:
            home.receipts.acknowledge_pages(receipt, receipt.streams, now_ms, peer.age_ms)
        store = home[ResendStore]
        handled_ids = store.list_handled_ids(address, limits.handled_ids_max)
        if may_inherit_agent(authorization.roster, host, authorization.get_host(name)):
            store.requeue_unhandled(address)
        else:
            store.expire_unhandled(address, now_ms)
            handled_ids = []
        store.delete_pages(address)
        home.sent.add([compose_automatic(peer, Handled(ids=tuple(handled_ids)))], address, now_ms)
        home.state.put(state_keys.AGENT_HOLDER[address], describe_holder(peer, address))


def abandon_earlier_holder(peer: LocalPeer, address: str) -> None:
    """Keep the items for the earlier holder of a name from its new holder (CRYPT-7)."""
    home, name = peer.home, peer.short_name(address)
    member = get_authorization(peer).find_member(name)
    assert member is not None
    written_key = home.state.get(state_keys.RECIPIENT_KEY[address])
    has_new_key = written_key not in (None, keyring.find_member_key(peer, name))
    # `resend_unhandled` decides about the mail of an agent that replaces another.
    is_successor = member.host and home.state.has(state_keys.AGENT_HOLDER[address])
    if has_earlier_mail := has_new_key and not is_successor:
        _remove_open_pages(peer, address)
    with home.transaction():
        store = home[ResendStore]
        store.expire_wrappers(address, peer.clock.wall_ms())
        if has_earlier_mail:
            store.expire_unacknowledged(address, peer.clock.wall_ms())
            store.delete_pages(address)
        home.state.put(state_keys.RECIPIENT_REUSE_COUNT[address], member.reuse_count)


def _remove_open_pages(peer: LocalPeer, address: str) -> None:
    name = peer.short_name(address)
    for page in peer.home.sent.list_open_pages(address):
        for remove_page in (inbox.remove_page, outbox.remove_page):
            with suppress(ShareError):  # The new key would only quarantine it.
                remove_page(peer.share, name, PageName(peer.name, page.epoch[:8], page.seq))


def _fetch_last_receipt(peer: LocalPeer, name: str, key: str) -> Receipt | None:
    """Return the receipt of an agent's earlier key, unless that key may have been stolen."""
    member = get_authorization(peer).find_member(name)
    if member is None or member.get_key_state(key) not in SUPERSEDED_STATES:
        return None
    data = peer_folder.try_read_receipt(peer.share, name, peer.identity.cluster, peer.name)
    with suppress(RuleError):
        address = peer.full_address(name)
        receipt = verify_receipt(data or b"", peer.identity.network, address, peer.address)
        return receipt if receipt.key == key else None
    return None

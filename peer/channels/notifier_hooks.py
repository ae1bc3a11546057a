"""Answer the calls of the extensions whose work other machines may have to report."""

from __future__ import annotations

import os
from contextlib import suppress

from peer.channels.notification import NotifierHooks, Notifiers
from peer.channels.scan import READ_LOCK, has_own_targets, is_scan_due
from peer.channels.state_keys import NOTIFIER_STAMP
from peer.home import lock
from peer.home.config.settings import load_settings
from peer.home.local_peer import LocalPeer
from peer.trust.policy import list_own_machines
from soma_protocol.errors import UsageError


class ChatNotifierHooks(NotifierHooks):
    """The hooks of this extension."""

    def send_due(self, peer: LocalPeer) -> None:
        # The holder of the lock scans too.
        if not is_scan_due(peer) or lock.is_held(peer.folder, READ_LOCK):
            return
        from peer.interfaces.chat.sync import sync_notifications

        if peer.folder is not None:  # A target that the user has removed must not be used again.
            with suppress(UsageError):
                peer.settings = load_settings(peer.folder, os.environ)
        sync_notifications(peer)

    def queue_targets(self, peer: LocalPeer) -> list[str]:
        from peer.channels.notifier_exchange import publish_state

        return publish_state(peer)

    def describe_notifiers(self, peer: LocalPeer) -> Notifiers:
        from peer.channels.notifier_exchange import load_states

        states = load_states(peer)
        sources = {address for address, state in states.items() if state.urls or state.bots}
        return Notifiers(
            has_targets=bool(sources) or has_own_targets(peer),
            supplied=frozenset(
                address
                for address in map(peer.full_address, list_own_machines(peer))
                if sources - {peer.address}
                or (sources and peer.home.state.has(NOTIFIER_STAMP[address]))
            ),
            serving=frozenset(address for address, state in states.items() if state.targets),
            without_standby=frozenset(
                address for address, state in states.items() if state.lacks_standby
            ),
        )

"""Share the targets of notifications when their settings change."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from peer.home.local_peer import LocalPeer
from peer.service.hooks import ServiceHooks


class ChatServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def apply_setting(
        self, open_peer: Callable[[], LocalPeer], name: str, value: str
    ) -> Iterator[str]:
        if not name.startswith(("notify.", "telegram.")):
            return
        from peer.extensions.chat.notifier_exchange import share_targets
        from peer.home.environment import record_user_environment

        peer = open_peer()
        # Ticks will now start tasks, and a scheduler does not give them the user's PATH.
        if name == "telegram.chat":
            record_user_environment(peer)
        share_targets(peer)
        if name == "notify.urls" and value:
            yield f"send a test with `peer config test-notification --as {peer.name}`"

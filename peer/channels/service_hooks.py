"""Keep the chat's process running, and share the targets when their settings change."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from peer.channels import MODULE, PING_MODULE
from peer.home.local_peer import LocalPeer
from peer.service.hooks import ServiceHooks

_MIN_TICK_INTERVAL_MS = 2_000  # For the ticks that restart the chat's process.


class ChatServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    background_commands = (MODULE, PING_MODULE)

    def find_tick_reason(self, peer: LocalPeer, elapsed_ms: int, ticked_at: int) -> str:
        from peer.service.tick.channels import should_start_resident

        is_due = elapsed_ms >= _MIN_TICK_INTERVAL_MS and should_start_resident(peer)
        return "home" if is_due else ""

    def migrate(self, peer: LocalPeer, agents: Sequence[LocalPeer]) -> Iterator[str]:
        from peer.service.migration.channels import migrate_chat

        return migrate_chat(peer, agents)

    def apply_setting(
        self, open_peer: Callable[[], LocalPeer], name: str, value: str
    ) -> Iterator[str]:
        if not name.startswith(("notify.", "telegram.", "discord.")):
            return
        from peer.channels.notifier_exchange import forget_removed_targets, share_targets
        from peer.engines.environment import record_user_environment

        peer = open_peer()
        # Ticks will now start work from the chat, and a scheduler lacks the user's PATH.
        if name in ("telegram.chat", "discord.user"):
            record_user_environment(peer)
        share_targets(peer)
        forget_removed_targets(peer)
        if name == "notify.urls" and value:
            yield f"send a test with `peer config test-notification --as {peer.name}`"

"""The sessions' part in the service, and in the diagnosis and removal of a machine."""

from __future__ import annotations

import glob
from collections.abc import Iterable

from peer.home import lock
from peer.home.findings import Findings
from peer.home.local_peer import LocalPeer
from peer.service.hooks import Identities, ServiceHooks, UninstallStep

_MIN_TICK_INTERVAL_MS = 20_000  # For the ticks that notice a dead session, or a due notification.


class SessionServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    # Version 0.4 wrote all but the first.
    home_files = (
        "connections/*-hooks",
        "plugins/*-" + "[0-9a-f]" * 8,
        "connections/state.json*",
        "connections/lock",
    )

    def find_tick_reason(self, peer: LocalPeer, elapsed_ms: int, ticked_at: int) -> str:
        if elapsed_ms < _MIN_TICK_INTERVAL_MS:
            return ""
        from peer.coding.sessions.runtime.registry import list_unrecorded_deaths
        from peer.coding.sessions.storage.agent_sessions import AgentSessionStore

        alert_times = peer.home[AgentSessionStore].list_alert_times(peer.clock.wall_ms())
        is_alert_due = max(alert_times, default=0) > ticked_at
        return "home" if is_alert_due or list_unrecorded_deaths(peer.home) else ""

    def diagnose(self, home: str, identities: Identities) -> Findings:
        from peer.coding.sessions.connect.doctor import check_connections, check_sessions

        yield from check_connections(home, [identity for _, identity in identities])
        yield from check_sessions(identities)

    def plan_uninstall(self, home: str) -> Iterable[UninstallStep]:
        from peer.coding.sessions.connect.uninstall import plan_disconnection

        return plan_disconnection(home)

    def is_in_use(self, folder: str) -> bool:
        from peer.coding.sessions.runtime.registry import LOCK_PREFIX

        names = glob.glob(f"{LOCK_PREFIX}*.lock", root_dir=folder)
        return any(lock.is_held(folder, name) for name in names)

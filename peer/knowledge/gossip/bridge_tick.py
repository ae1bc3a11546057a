"""Tick a bridge's identities together, so that a hop between clusters takes one round.

The identity that was asked to tick finishes its own work first, so that trouble in another
cluster's folder cannot silence it. Each linked identity then ticks and forwards into its cluster.
Finally the first identity forwards into its own. Both directions therefore act on fresh state.

A linked identity with its own daemon is not ticked, because that would take its messages away from
that daemon. It only forwards.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from peer.bus.delivery import key_state
from peer.bus.delivery.pending import deliver_pending
from peer.bus.delivery.write_heartbeat import build_sections, publish_current_heartbeat
from peer.home import lock
from peer.home.clock import sleep_ms
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.mail.sent import UnsentMonitor
from peer.home.tick_report import TickReport
from peer.knowledge.gossip.forward import forward_knowledge
from peer.knowledge.gossip.link import open_linked_identity, refresh_linked_documents
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import HumanNeededError, ShareUnavailableError, SomaError
from soma_protocol.records import replace
from soma_registry.batch import get_batching

MAX_LINKED_TICK_MS = 60_000  # Unfinished work is left to the next tick.
_LOCK_ATTEMPTS = 10
_LOCK_RETRY_MS = 50


def complete_bridge_tick(
    peer: LocalPeer, report: TickReport, tick_linked: Callable[[LocalPeer], TickReport | None]
) -> None:
    """Tick a bridge's linked identities, then forward their news into the peer's cluster.

    Args:
        peer: The identity that has just ticked. The caller holds its tick lock.
        report: Its report, which receives the linked identities' reports and failures.
        tick_linked: Runs the tick of one linked identity alone.
    """
    for cluster in get_authorization(peer).linked_clusters:
        try:
            with open_linked_identity(peer, cluster) as remote:
                if remote is not None and peer.should_continue():
                    _sync_or_request_tick(remote, peer, report, tick_linked)
        except HumanNeededError, ShareUnavailableError:
            continue  # That identity's own tick reports a pause, and `peer network show` an outage.
        except SomaError as error:
            report.problems.append(f"cannot sync the link to {cluster}: {error}")
    if peer.should_continue():
        _forward_and_deliver(peer, report)


def _sync_or_request_tick(
    remote: LocalPeer,
    peer: LocalPeer,
    report: TickReport,
    tick_linked: Callable[[LocalPeer], TickReport | None],
) -> None:
    """Sync a linked identity, or else ask its service to forward the news when that is possible."""
    with suppress(ShareUnavailableError):
        if _sync_linked_identity(_limit_duration(remote, peer), report, tick_linked):
            return
    if report.received:  # Otherwise, two busy identities could wake each other forever.
        with remote.home.transaction(durable=False):
            remote.home.state.put(state_keys.TICK_REQUESTED_AT, remote.clock.wall_ms())


def _limit_duration(remote: LocalPeer, peer: LocalPeer) -> LocalPeer:
    """Return a linked identity that gives up if its folder hangs or `peer` is asked to stop."""
    if remote.folder is None:
        return remote
    refresh_linked_documents(remote)
    limited = remote.with_deadline(remote.clock.monotonic_ms() + MAX_LINKED_TICK_MS)
    return replace(
        limited, should_continue=lambda: peer.should_continue() and limited.should_continue()
    )


def _sync_linked_identity(
    remote: LocalPeer, report: TickReport, tick_linked: Callable[[LocalPeer], TickReport | None]
) -> bool:
    """Tick a linked identity, or only let it forward if its ticks belong to another program.

    Returns:
        False if another tick keeps it busy. That tick may already have looked for news.
    """
    key_state.require_not_paused(remote)
    if not lock.is_held(remote.folder, lock.DAEMON_LOCK):
        linked_report = tick_linked(remote)
        if linked_report is None:
            return True
        if linked_report.state != "busy":
            has_other_links = len(get_authorization(remote).linked_clusters) > 1
            if remote.folder and remote.should_continue() and not has_other_links:
                report.linked[remote.folder] = linked_report
                health = linked_report.peers  # The identity's home is about to be closed.
                linked_report.health = lambda: health
            return True
    for _ in range(_LOCK_ATTEMPTS):
        with lock.try_acquire_briefly(remote.folder) as acquired:
            if acquired:
                key_state.detect_clone_in_heartbeat(remote)
                _forward_and_deliver(remote, TickReport(remote.name, problems=report.problems))
                return True
        sleep_ms(_LOCK_RETRY_MS)
    return False


def _forward_and_deliver(peer: LocalPeer, report: TickReport) -> None:
    """Forward into the peer's cluster and write the result. The caller holds the tick lock."""
    authorization = get_authorization(peer)
    if authorization.member is None or authorization.withheld_orders:
        return
    published_before = report.published
    sections_before = build_sections(peer)
    with get_batching(peer.share).snapshot():
        if authorization.may_act:
            forward_knowledge(peer, report)
        with get_batching(peer.share).batch():
            for hooks in list_hooks(GossipHooks):
                report.problems += hooks.finish_round(peer)
            if authorization.may_act and UnsentMonitor(peer.home.db).has_unsent():
                deliver_pending(peer, report)
            if report.published > published_before or build_sections(peer) != sections_before:
                report.seq = publish_current_heartbeat(peer, halted=authorization.halted)
    report.problems[:] = dict.fromkeys(report.problems)  # A failed delivery was tried twice.


class GossipHooks:
    """An extension's additions to the work of a bridge."""

    def finish_round(self, peer: LocalPeer) -> list[str]:
        """Write further files to the peer's cluster, even during a halt, and return problems."""
        return []

"""The phases of one tick, in order.

1. Refresh the steward documents and check the peer's key and folders.
2. Read heartbeats and receive pages.
3. Run handlers, tally votes and run the self-checks.
4. Update the neighbours' liveness, follow up on open questions and expire task leases.
5. Gossip, exchange summaries, deliver, write receipts, apply retention and publish the heartbeat.
6. On a bridge, tick the linked identities; gossip then follows them (`peer.tick.bridge`).

The process may be killed at any point; the next tick works out the remaining steps from the home
and the shared folder. A halted peer still receives and writes receipts and heartbeats, but neither
processes nor sends. A peer that is paused for another reason writes nothing to the shared folder.

An idle tick must start quickly, so optional phases import their modules only when they run.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from peer.core import lock
from peer.core.autonomy import is_autonomous
from peer.core.local_peer import LocalPeer
from peer.core.tick_report import TickReport
from peer.delivery import key_state
from peer.delivery.card import upgrade_card
from peer.delivery.history import TRUNCATION_DUE_KEY, truncate_history
from peer.delivery.progress import schedule_progress_receipts
from peer.delivery.read_heartbeats import read_member_heartbeats
from peer.delivery.read_receipts import read_awaited_receipts
from peer.delivery.receive import delete_inbox_pages, receive_pages
from peer.delivery.send import deliver_pending
from peer.delivery.write_heartbeat import (
    is_heartbeat_due,
    publish_current_heartbeat,
)
from peer.delivery.write_receipts import audit_own_receipt, write_due_receipts
from peer.governance import refresh
from peer.governance.answering import has_answering_agent
from peer.governance.authorization import (
    Authorization,
    cache_halt_status,
    cache_roster_digest,
    get_authorization,
)
from peer.governance.escalations import CLUSTER_BUDGET_KEY_PREFIX, send_escalations
from peer.governance.goals import unflag_announcements
from peer.health.alerts import run_self_checks
from peer.health.liveness import update_liveness
from peer.knowledge.indexing import embed_new_items, prepare_for_hooks
from peer.knowledge.mentoring.search import request_mentor_if_due
from peer.sessions.withheld import update_wake_notices
from peer.storage import statistics
from peer.storage.key_value import (
    ENGINES_CHECKED_KEY,
    MEMBERS_SOURCE_PREFIX,
    REGIONAL_VOTES_KEY,
    VOTING_BUNDLE_PREFIX,
)
from peer.tick.question_schedule import is_follow_up_due
from peer.tick.retention import apply_retention, withdraw_compromised_pages
from soma_protocol import HOUR_MS, canonical
from soma_protocol.errors import HumanNeededError, ShareError, ShareUnavailableError
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX, describe_halts
from soma_protocol.messages import Note
from soma_registry import peer_folder
from soma_registry.batch import get_batching
from soma_registry.layout import PageName

LOST_KEY_NOTICE = "lost-key"

LinkedTick = Callable[[LocalPeer], TickReport | None]


def _run_tick_alone(peer: LocalPeer) -> TickReport:
    return run_tick(peer, tick_linked=None)


def run_tick(peer: LocalPeer, *, tick_linked: LinkedTick | None = _run_tick_alone) -> TickReport:
    """Run one tick: receive, process and send items, then publish a heartbeat.

    Args:
        peer: The local peer.
        tick_linked: Ticks one of a bridge's other identities. With None, the peer ticks alone.

    Returns:
        The report. Its state is `busy` if another tick of this peer is running, and `paused` if the
        peer may not act. `human` then describes any action that the user must take.

    Raises:
        ShareError: The shared folder cannot be used (exit code 5).
    """
    report = TickReport(peer.name)
    with lock.try_acquire(peer.folder) as acquired:
        if acquired:
            run_locked_tick(peer, report, tick_linked)
        else:
            report.state = "busy"
    return report


def run_locked_tick(peer: LocalPeer, report: TickReport, tick_linked: LinkedTick | None) -> None:
    """Run one tick while the caller holds the tick lock.

    If an exception is raised, `report` still records the work done before it.
    """
    try:
        with get_batching(peer.share).snapshot():
            _run_phases(peer, report, is_alone=tick_linked is None)
        if tick_linked is not None and get_authorization(peer).linked_clusters:
            from peer.tick.bridge import complete_bridge_tick

            complete_bridge_tick(peer, report, tick_linked)
    except HumanNeededError as error:
        report.state = "paused"
        report.human = str(error)
    report.truncate_problems()
    _save_report(peer, report)


def receive_only(peer: LocalPeer) -> bool:
    """Receive new pages and receipts without processing items or sending receipts.

    Processing is left to the next tick, which may belong to a program with its own handlers.

    Returns:
        Whether everything was received. False if a tick is running, the peer is paused, the shared
        folder failed or a stop was requested.
    """
    with lock.try_acquire_briefly(peer.folder) as acquired:
        return acquired and receive_while_locked(peer)


def receive_while_locked(peer: LocalPeer) -> bool:
    """Do the work of `receive_only` while the caller holds the tick lock."""
    try:
        key_state.require_not_paused(peer)
        refresh.refresh_documents(peer)
        key_state.reload_signing_key(peer)
        # Under its old key the peer is no longer a member and could not receive.
        if key_state.is_rotation_due(peer):
            key_state.rotate_key(peer)
        cache_roster_digest(peer)
        cache_halt_status(peer)
        if get_authorization(peer).member is not None:
            authorization, _ = _receive_items(peer, TickReport(peer.name))
            if authorization.may_act:
                read_awaited_receipts(peer)
    except (HumanNeededError, ShareError):
        return False  # The next tick reports the error.
    return peer.should_continue()


def process_only(peer: LocalPeer) -> None:
    """Process the received items unless a tick is running. The next tick sends any replies."""
    with lock.try_acquire_briefly(peer.folder) as acquired, suppress(HumanNeededError):
        if acquired and get_authorization(peer).may_act:
            from peer.tick.process import process_items

            key_state.require_not_paused(peer)
            process_items(peer, TickReport(peer.name), lambda: True)


def _receive_items(
    peer: LocalPeer, report: TickReport, *, will_process: bool = False
) -> tuple[Authorization, list[PageName]]:
    """Read heartbeats and pages; return the current authorization and the pages to delete.

    With `will_process`, notes that have no custom handler are marked as processed on arrival.
    """
    updated_peers = read_member_heartbeats(peer, get_authorization(peer), report)
    authorization = get_authorization(peer)
    is_ignored = (
        partial(_is_unhandled_note, peer) if will_process and authorization.may_act else None
    )
    return authorization, receive_pages(peer, authorization, report, updated_peers, is_ignored)


def _is_unhandled_note(peer: LocalPeer, kind: str) -> bool:
    """Return whether `kind` is a note and no custom handler is registered for notes."""
    from peer.tick.routing import get_handlers

    return kind == Note.kind and kind not in get_handlers(peer)


def _run_phases(peer: LocalPeer, report: TickReport, *, is_alone: bool) -> None:
    _start_tick(peer, report)
    _run_preflight_checks(peer, report)
    authorization, received_pages = _receive_items(peer, report, will_process=True)
    watcher = _HaltWatcher(peer, authorization)
    if authorization.may_act:
        unflag_announcements(peer)
        if report.processed:
            peer.progress(report.processed, report.received, "items processed")
        if peer.home.received.count_ready_items():
            from peer.tick.process import process_items

            process_items(peer, report, watcher.may_act)
        if watcher.authorization.may_act:
            report.problems += _count_votes(peer)
            run_self_checks(peer, report)
    if not peer.should_continue():
        report.problems.append(
            "the tick was stopped early on request; the next tick will continue its work"
        )
        return
    update_liveness(peer, watcher.authorization, report)
    if watcher.authorization.may_act:
        request_mentor_if_due(peer, watcher.authorization)
        report.problems += _follow_up_questions(peer)
    is_planning = (
        peer.settings.brain.every or is_autonomous(peer)
    ) and watcher.authorization.may_act
    if is_planning and peer.home.tasks.list_by_state(("waiting", "open"), "brain", 1):
        from peer.autonomy.brain_actions import withdraw_overlapping_tasks

        withdraw_overlapping_tasks(peer)
    _review_cluster_budgets(peer, watcher.authorization)
    _sync_remote_tasks(peer, watcher.authorization, report)
    if watcher.authorization.may_act and peer.home.imports.list_paths():
        from peer.knowledge.markdown.following import import_followed_paths

        import_followed_paths(peer)
    if is_planning:
        from peer.autonomy.brain_triggers import schedule_cycle

        report.problems += filter(None, [schedule_cycle(peer)])
    _gossip(peer, watcher.authorization, report, is_alone=is_alone)
    report.problems += _sync_regions(peer, watcher.authorization, is_alone=is_alone)
    _write_results(peer, watcher.authorization, report, received_pages)
    update_wake_notices(peer)
    peer.home.erasures.erase_orphans(peer.home.state.age_days)
    peer.home.erasures.purge_if_needed()
    prepare_for_hooks(peer)
    embed_new_items(peer, report)


def _start_tick(peer: LocalPeer, report: TickReport) -> None:
    # Both keys are set if the peer paused itself because its invitation was used twice.
    if len(peer.home.state.get_many("code", "paused")) == 2:
        refresh.refresh_documents(peer)
        key_state.resume_if_invitation_revoked(peer)
    key_state.require_not_paused(peer)
    state = peer.home.state
    now_ms = peer.clock.wall_ms()
    behind_ms = state.get_int("last_wall") - now_ms
    if behind_ms > 60_000:
        report.problems.append(
            f"the clock is {behind_ms // 1000} s behind the last tick; check it with `peer doctor`"
        )
    with peer.home.transaction(durable=False):
        report.tick = state.get_int("tick") + 1
        state.put_all({"tick": report.tick, "tick_began": now_ms})


def _run_preflight_checks(peer: LocalPeer, report: TickReport) -> None:
    peer.last_polled_ms.clear()
    report.problems += refresh.refresh_documents(peer)
    if _follow_relocation(peer):
        report.problems.append(f"the shared folder has moved to {peer.identity.share}")
        report.problems += refresh.refresh_documents(peer)
    if key_state.is_rotation_due(peer):
        key_state.rotate_key(peer)
    key_state.finish_key_rotation(peer)
    authorization = get_authorization(peer)
    cache_roster_digest(peer)
    cache_halt_status(peer)
    _update_lost_key_notice(peer)
    if authorization.member is None:
        raise HumanNeededError(_explain_non_membership(peer))
    if authorization.withheld_orders:
        return
    key_state.detect_invitation_reuse(peer)
    key_state.detect_clone_in_heartbeat(peer)
    _restore_folders(peer, report)
    key_state.detect_clone_in_feed(peer)
    audit_own_receipt(peer, (*authorization.other_members, *authorization.mailboxes))
    _queue_receipts_for_new_epoch(peer, authorization)
    upgrade_card(peer, authorization)
    probe = canonical.encode_base32(peer.entropy.random_bytes(16)).encode()
    with get_batching(peer.share).batch():  # On a git remote, the write and the removal cancel out.
        is_intact = peer_folder.probe_write(peer.share, peer.name, probe)
    if not is_intact:
        raise ShareUnavailableError(
            "a test file read back from the shared folder differs from the one written; check "
            "the drive"
        )


def _follow_relocation(peer: LocalPeer) -> bool:
    """Switch to a new shared folder if the stewards moved it; return whether that happened."""
    roster = get_authorization(peer).roster
    if roster is None or roster.share in (None, peer.identity.followed):
        return False
    from peer.membership.relocate import follow_relocation

    return follow_relocation(peer)


def _explain_non_membership(peer: LocalPeer) -> str:
    revocation = key_state.describe_revoked_key(peer)
    if revocation is not None:
        return f"{revocation[0]}: {revocation[1]}"
    return (
        f"{peer.name} is not admitted; ask a steward to run "
        f"`{key_state.format_admit_command(peer)}`"
    )


def _update_lost_key_notice(peer: LocalPeer) -> None:
    """Open a notice while the peer's key is revoked, and resolve it once a key is valid again."""
    revocation = key_state.describe_revoked_key(peer)
    now_ms = peer.clock.wall_ms()
    if revocation is not None:
        with peer.home.transaction():
            peer.home.notices.open_or_update(LOST_KEY_NOTICE, "human", *revocation, now_ms)
    elif any(notice.key == LOST_KEY_NOTICE for notice in peer.home.notices.list_open()):
        with peer.home.transaction():
            peer.home.notices.resolve(LOST_KEY_NOTICE, now_ms)


def _restore_folders(peer: LocalPeer, report: TickReport) -> None:
    """Recreate the peer's folders in the shared folder, removing any file in their place."""
    if not peer_folder.has_required_folders(peer.share, peer.name):
        with get_batching(peer.share).batch():
            peer_folder.ensure_peer_folders(peer.share, peer.name)
        report.problems.append(
            "this peer's folders were missing from the shared folder and have been recreated"
        )


def _queue_receipts_for_new_epoch(peer: LocalPeer, authorization: Authorization) -> None:
    """Schedule a receipt to every member in a new epoch, so that they resend missing pages."""
    if not peer.home.state.get_int("greet") or authorization.roster is None:
        return
    with peer.home.transaction():
        for member in authorization.roster.members:
            if member.active and member.name != peer.name:
                peer.home.received.schedule_receipt(peer.full_address(member.name))
                # The outbox may still hold mail from the lost epoch.
                peer.home.state.put(f"mail:{peer.full_address(member.name)}", 1)
        peer.home.state.delete("greet")


class _HaltWatcher:
    """Re-reads the halt orders during a long tick, at most once a second."""

    def __init__(self, peer: LocalPeer, authorization: Authorization) -> None:
        self._peer = peer
        self.authorization = authorization

    def may_act(self) -> bool:
        refresh.refresh_documents(self._peer)
        self.authorization = get_authorization(self._peer)
        return self.authorization.may_act


def _review_cluster_budgets(peer: LocalPeer, authorization: Authorization) -> None:
    """Review the cluster's budgets if there are any, or if one may have left something behind."""
    notice_keys = (notice.key for notice in peer.home.notices.list_open())
    if (
        authorization.policy.list_cluster_budgets()
        or statistics.has_any_task(peer.home.db)
        or any(key.startswith(CLUSTER_BUDGET_KEY_PREFIX) for key in notice_keys)
    ):
        from peer.tasks.budgets.cluster import review_cluster_budgets

        review_cluster_budgets(peer)


def _sync_remote_tasks(peer: LocalPeer, authorization: Authorization, report: TickReport) -> None:
    """Record task capacity for the heartbeat, requeue abandoned tasks and assign ready ones."""
    member = authorization.member
    in_squad = member is not None and any(
        role.startswith(SQUAD_ROLE_PREFIX) for role in member.roles
    )
    if in_squad or has_answering_agent(peer) or statistics.has_any_task(peer.home.db):
        from peer.tasks.dispatch import announcements, assign, assignee, claims
        from peer.tasks.lifecycle import leases
        from peer.tasks.replication import takeover
        from peer.tasks.transfer import allowances

        takeover.check_own_epoch(peer)
        claims.release_orphaned_tasks(peer)
        assignee.record_capacity(peer, may_act=authorization.may_act)
        if authorization.may_act:
            assignee.cancel_unauthorized_tasks(peer)
            report.problems += leases.expire_leases(peer)
            report.problems += takeover.supervise_coordinators(peer)
            allowances.top_up_empty_allowances(peer)
            claims.advertise_tasks(peer)
            assign.dispatch_pending(peer, may_pack=False)
            if peer.home.lessons.list_due():
                from peer.tasks.learning.lessons import settle_lessons

                report.problems += settle_lessons(peer)
        announcements.record_announcements(peer)
    elif peer.folder is not None and not authorization.is_mailbox:
        _advertise_engines(peer, may_act=authorization.may_act)


def _advertise_engines(peer: LocalPeer, *, may_act: bool) -> None:
    """Record the capacity of a peer without tasks, so that it can get one that names an engine.

    The search for programs is too slow for every idle tick, so it is repeated hourly, and after a
    change of the settings or of the user's environment.
    """
    work = peer.settings.work
    stamp = f"{peer.clock.wall_ms() // HOUR_MS} {may_act} {work.light} {work.normal} {work.hard}"
    if peer.home.state.get_text(ENGINES_CHECKED_KEY) == stamp:
        return
    from peer.agents.selection import ranking
    from peer.tasks.dispatch import assignee

    if ranking.list_offered_engines(peer) or peer.home.state.get_bytes(assignee.CAPACITY_KEY):
        assignee.record_capacity(peer, may_act=may_act)
    with peer.home.transaction(durable=False):
        peer.home.state.put(ENGINES_CHECKED_KEY, stamp)


def _follow_up_questions(peer: LocalPeer) -> list[str]:
    if not is_follow_up_due(peer):
        return []
    from peer.tick.questions import follow_up_questions

    with peer.home.db.pin_data_version():
        return follow_up_questions(peer)


def _count_votes(peer: LocalPeer) -> list[str]:
    if not statistics.has_any_vote(peer.home.db):
        return []
    from peer.voting.tally import tally_votes

    if not is_autonomous(peer):
        return tally_votes(peer)
    from peer.autonomy.votes import advance_votes

    return tally_votes(peer) + advance_votes(peer)


def _gossip(
    peer: LocalPeer, authorization: Authorization, report: TickReport, *, is_alone: bool
) -> None:
    """Forward over the peer's links, unless its linked identities are about to tick."""
    if authorization.linked_clusters:
        is_due = is_alone
    else:  # The state of a link that was removed must be cleared.
        is_due = bool(peer.home.state.list_suffixes(key_state.LINK_STARTED_PREFIX))
    if is_due and authorization.may_act:
        from peer.gossip.forward import forward_knowledge

        forward_knowledge(peer, report)


def _sync_regions(peer: LocalPeer, authorization: Authorization, *, is_alone: bool) -> list[str]:
    """Exchange summaries with other clusters and count regional votes; return any problems."""
    state = peer.home.state
    problems = []
    if authorization.linked_clusters and not authorization.withheld_orders:
        from peer.gossip.summaries import exchange_summaries

        problems = exchange_summaries(peer, publish=is_alone)
    if authorization.may_act and (
        state.list_suffixes(VOTING_BUNDLE_PREFIX) or state.get_int(REGIONAL_VOTES_KEY)
    ):
        from peer.tick.regional_votes import follow_regional_votes

        follow_regional_votes(peer)
    return problems


def _write_results(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    received_pages: list[PageName],
) -> None:
    report.problems += [f"halted: {line}" for line in describe_halts(authorization.halts)]
    if authorization.withheld_orders:
        report.state = "paused"
        report.problems.append(
            "paused: a halt or resume order is missing from the shared folder; see `peer attention`"
        )
        return
    if authorization.may_act:
        send_escalations(peer)
        if peer.home.state.list_suffixes(MEMBERS_SOURCE_PREFIX):
            from peer.governance.remote_members import (
                refresh_remote_rosters,
                resolve_orphaned_alerts,
            )

            refresh_remote_rosters(peer)
            resolve_orphaned_alerts(peer)
    else:
        report.state = "paused"
        if not authorization.halts:
            report.problems.append(
                "paused: the charter is missing from the shared folder; any peer that has a copy "
                "will restore it in its next tick"
            )
    must_truncate = authorization.may_act and peer.home.state.get_int(TRUNCATION_DUE_KEY)
    with get_batching(peer.share).batch():
        seq = _write_files(peer, authorization, report, received_pages)
    report.seq = seq
    if must_truncate and peer.should_continue():
        truncate_history(peer)


def _write_files(
    peer: LocalPeer,
    authorization: Authorization,
    report: TickReport,
    received_pages: list[PageName],
) -> int:
    """Write pages, receipts and the heartbeat, and return the latest heartbeat's number."""
    batching = get_batching(peer.share)
    if authorization.may_act:
        deliver_pending(peer, report)
    is_due = is_heartbeat_due(peer, halted=authorization.halted)
    if is_due or received_pages or batching.has_deferred_writes():
        schedule_progress_receipts(peer)  # They are not worth a push of their own.
    write_due_receipts(peer, report)
    delete_inbox_pages(peer, received_pages, report)
    if authorization.may_act:
        withdraw_compromised_pages(peer, report)
        apply_retention(peer, report)
    if is_due or batching.has_deferred_writes():
        return publish_current_heartbeat(peer, halted=authorization.halted)
    return peer.home.state.get_int("beat_seq")


def _save_report(peer: LocalPeer, report: TickReport) -> None:
    with peer.home.transaction(durable=False):
        if peer.home.quarantine.needs_trim:
            peer.home.quarantine.trim(peer.home.state.get_int("tick"))
        encoded = canonical.encode(report.to_stored_json())
        peer.home.state.put_all({"report": encoded, "tick_ended": peer.clock.wall_ms()})

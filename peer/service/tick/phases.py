"""Run one tick: the phases in `_PHASES`, with the stages for the jobs of extensions among them.

A bridge then ticks its linked identities, and gossips only after them
(`peer.knowledge.gossip.bridge_tick`).

The process may be killed at any point; the next tick works out the remaining steps from the home
and the shared folder. A halted peer still receives and writes receipts and heartbeats, but neither
processes nor sends. A peer that is paused for another reason writes nothing to the shared folder.

An idle tick must start quickly, so optional phases import their modules only when they run.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial

from peer.agents.replication.machines import exchanges_copies
from peer.agents.standby_record import is_review_due
from peer.bus.delivery import key_state, pushes
from peer.bus.delivery.history import truncate_history
from peer.bus.delivery.pending import deliver_pending
from peer.bus.delivery.progress import schedule_progress_receipts
from peer.bus.delivery.receive import delete_inbox_pages
from peer.bus.delivery.send import has_window_space
from peer.bus.delivery.write_heartbeat import is_heartbeat_due, publish_current_heartbeat
from peer.bus.delivery.write_receipts import audit_own_receipt, write_due_receipts
from peer.bus.health.alerts import run_self_checks
from peer.bus.health.liveness import update_liveness
from peer.home import lock
from peer.home.agent_facts import is_agent_home, is_handover_due
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.home.storage.hooks import StorageHooks
from peer.home.storage.join_files import is_joining
from peer.home.storage.mail.inbox import InboxStore
from peer.home.tick_report import TickReport
from peer.service.tick.copy_schedule import (
    backfill_new_agents,
    is_backfill_due,
    summarize_copy_inputs,
)
from peer.service.tick.jobs import Job, Postponer, Tick
from peer.service.tick.question_schedule import is_follow_up_due, update_assignments
from peer.service.tick.receiving import receive_items
from peer.service.tick.retention import apply_retention, withdraw_compromised_pages
from peer.trust.approvals.kinds import withdraw_obsolete_approvals
from peer.trust.approvals.signed import advance_approvals
from peer.trust.approvals.store import ApprovalStore
from peer.trust.governance import refresh
from peer.trust.governance.admissions import has_open_tickets
from peer.trust.governance.authorization import (
    Authorization,
    cache_halt_status,
    cache_roster_digest,
    get_authorization,
)
from peer.trust.governance.escalations import send_escalations
from peer.trust.members import find_epoch, list_inbox_machines
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, ShareError, ShareUnavailableError, SomaError
from soma_protocol.governance.documents import LINK_ROLE_PREFIX, describe_halts
from soma_protocol.names import get_worker_pool
from soma_registry import peer_folder
from soma_registry.batch import get_batching
from soma_registry.drive.access import get_drive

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
        peer may not act. `required_action` then describes any action that the user must take.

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


def run_locked_tick(
    peer: LocalPeer,
    report: TickReport,
    tick_linked: LinkedTick | None,
    postponer: Postponer | None = None,
) -> None:
    """Run one tick while the caller holds the tick lock.

    If an exception is raised, `report` still records the work done before it.
    """
    peer.is_ticking = True
    try:
        with get_batching(peer.share).snapshot():
            if get_drive(peer.raw_share):
                from peer.service.tick.prefetch import prefetch_for_tick

                prefetch_for_tick(peer)
            Tick(peer, report, is_alone=tick_linked is None, postponer=postponer).run_jobs(_PHASES)
        if tick_linked is not None and get_authorization(peer).linked_clusters:
            from peer.knowledge.gossip.bridge_tick import complete_bridge_tick

            complete_bridge_tick(peer, report, tick_linked)
    except HumanNeededError as error:
        report.state = "paused"
        report.required_action = str(error)
    finally:
        peer.is_ticking = False
    report.truncate_problems()
    _save_report(peer, report)


def process_only(peer: LocalPeer) -> None:
    """Process the received items unless a tick is running. The next tick sends any replies."""
    with lock.try_acquire_briefly(peer.folder) as acquired, suppress(HumanNeededError):
        if acquired and get_authorization(peer).may_act:
            from peer.service.tick.process import process_items

            key_state.require_not_paused(peer)
            process_items(peer, TickReport(peer.name), lambda: True)


def _start_tick(peer: LocalPeer, report: TickReport) -> None:
    key_state.require_not_paused(peer)
    state = peer.home.state
    now_ms = peer.clock.wall_ms()
    behind_ms = state.get(state_keys.LAST_WALL_MS) - now_ms
    if behind_ms > 60_000:
        report.problems.append(
            f"the clock is {behind_ms // 1000} s behind the last tick; check it with `peer doctor`"
        )
    with peer.home.transaction(durable=False):
        peer.record_return()
        report.tick = state.get(state_keys.TICK) + 1
        state.put_all({state_keys.TICK: report.tick, state_keys.TICK_STARTED_AT: now_ms})


def _load_documents(peer: LocalPeer, report: TickReport) -> None:
    peer.last_polled_ms.clear()
    report.problems += refresh.refresh_documents(peer)
    if _follow_relocation(peer):
        report.problems.append(f"the shared folder has moved to {peer.identity.share}")
        report.problems += refresh.refresh_documents(peer)


def _continue_join(tick: Tick) -> None:
    """Complete a join with an invitation code, or end the tick while it is undecided."""
    from peer.membership.pending_join import check_join, complete_join

    if pending := check_join(tick.peer):
        tick.is_stopped = True
        tick.report.state = "paused"
        tick.report.problems.append(pending.text)
    else:
        complete_join(tick.peer)


def _run_preflight_checks(peer: LocalPeer, report: TickReport) -> None:
    if key_state.is_rotation_due(peer):
        key_state.rotate_key(peer)
    key_state.finish_key_rotation(peer)
    authorization = get_authorization(peer)
    cache_roster_digest(peer)
    cache_halt_status(peer)
    _update_lost_key_problem(peer)
    if authorization.member is None:
        raise HumanNeededError(_explain_non_membership(peer))
    if authorization.withheld_orders:
        return
    _release_folder(peer)
    is_heartbeat_intact = key_state.detect_clone_in_heartbeat(peer)
    _restore_folders(peer, report)
    key_state.detect_clone_in_feed(peer)
    audit_own_receipt(peer)
    _queue_receipts_for_new_epoch(peer, authorization)
    # A recent heartbeat that reads back shows as much as a test file would.
    if not (is_heartbeat_intact and peer.since_last_tick_ms <= 2 * peer.next_tick_ms):
        _probe_folder(peer)


def _probe_folder(peer: LocalPeer) -> None:
    """Check that the shared folder keeps a file (TICK-5)."""
    probe = canonical.encode_base32(peer.entropy.random_bytes(16)).encode()
    with get_batching(peer.share).batch():  # On a git remote, the write and the removal cancel out.
        is_intact = peer_folder.probe_write(peer.share, peer.name, probe)
    if not is_intact:
        raise ShareUnavailableError(
            "a test file read back from the shared folder differs from the one written; check "
            "the drive"
        )


def _release_folder(peer: LocalPeer) -> None:
    if peer.home.state.has(state_keys.IS_FOLDER_RELEASED):
        from peer.agents.moving.handover import release_folder

        release_folder(peer)


def _follow_relocation(peer: LocalPeer) -> bool:
    """Switch to a new shared folder if the stewards moved it; return whether that happened."""
    roster = get_authorization(peer).roster
    if roster is None or roster.share in (None, peer.identity.announced_share):
        return False
    if peer.identity.partner:  # The creator of a link folder must not redirect the other side.
        return False
    from peer.membership.relocate import follow_relocation

    return follow_relocation(peer)


def _explain_non_membership(peer: LocalPeer) -> str:
    revocation = key_state.describe_revoked_key(peer)
    if revocation is not None:
        return f"{revocation[0]}: {revocation[1]}"
    if is_agent_home(peer.home):
        return f"{peer.name} is not admitted; `peer agent list` has the next step"
    return (
        f"{peer.name} is not admitted; ask a steward to run "
        f"`{key_state.format_admit_command(peer)}`"
    )


def _update_lost_key_problem(peer: LocalPeer) -> None:
    """Open a problem while the peer's key is revoked, and resolve it once a key is valid again."""
    revocation = key_state.describe_revoked_key(peer)
    now_ms = peer.clock.wall_ms()
    if revocation is not None:
        member = get_authorization(peer).find_member(peer.name)
        is_spare = member is not None and member.get_key_state(peer.signer.key) == "spare"
        with peer.home.transaction():
            peer.home.problems.open_or_update(
                "revoked_key", "info" if is_spare else "critical", *revocation, now_ms
            )
    elif peer.home.problems.list_open("revoked_key"):
        with peer.home.transaction():
            peer.home.problems.resolve("revoked_key", now_ms)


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
    if not peer.home.state.get(state_keys.RECEIPTS_DUE) or authorization.roster is None:
        return
    with peer.home.transaction():
        for member in authorization.roster.members:
            if member.active and member.name != peer.name:
                peer.home.received.schedule_receipt(peer.full_address(member.name))
                # The outbox may still hold mail from the lost epoch.
                peer.home.state.put(state_keys.HAS_OUTBOX_MAIL[peer.full_address(member.name)], 1)
        peer.home.state.delete(state_keys.RECEIPTS_DUE)


def _receive(tick: Tick) -> None:
    tick.authorization, tick.received_pages = receive_items(tick.peer, tick.report)
    if tick.report.processed:
        tick.peer.progress(tick.report.processed, tick.report.received, "items processed")


def _admit_joiners(tick: Tick) -> None:
    from peer.membership.admitter import admit_joiners

    admit_joiners(tick.peer)
    tick.authorization = get_authorization(tick.peer)


def _process(tick: Tick) -> None:
    from peer.service.tick.process import process_items

    process_items(tick.peer, tick.report, tick.refresh_permission)
    _release_folder(tick.peer)


def _apply_decisions(tick: Tick) -> None:
    from peer.bus.mail.approvals import apply_received_decisions

    apply_received_decisions(tick.peer)


def _answer_controls(tick: Tick) -> None:
    from peer.agents.requests.relay import answer_controls

    answer_controls(tick.peer)


def _share_approvals(peer: LocalPeer) -> None:
    has_shared = peer.home.state.list_suffixes(state_keys.SHARED_APPROVALS)
    if has_shared or peer.home[ApprovalStore].list_open("user"):
        from peer.bus.mail.approvals import share_approvals

        share_approvals(peer)


def _share_rules(peer: LocalPeer, authorization: Authorization) -> None:
    """Review the agents' grants and admissions, and share them, after any change and daily."""
    state = peer.home.state
    if not (state.get(state_keys.RULES_VERSION) and authorization.roster):
        return
    names = state.list_suffixes(state_keys.SHARED_RULES)
    epochs = [find_epoch(peer, peer.full_address(name)) for name in names]
    versions = (state.get(state_keys.RULES_VERSION), authorization.roster.version)
    holders = [member.reuse_count for member in authorization.roster.members]  # Also by tickets.
    stamp = ascii((versions, state.age_days, epochs, len(holders), sum(holders)))
    if stamp != state.get(state_keys.RULES_STAMP):
        from peer.agents.bindings import review_bindings
        from peer.agents.standby.revocations import repeat_revocations
        from peer.agents.standby_status import describe_reports
        from peer.agents.turns.acceptance import TeamAcceptance
        from peer.bus.mail.approvals import share_rules

        review_bindings(peer)
        TeamAcceptance(peer).update_agents()
        is_settled = all([_admit_agents(peer), repeat_revocations(peer)])
        share_rules(peer, describe_reports(peer))
        if is_settled:
            with peer.home.transaction(durable=False):
                state.put(state_keys.RULES_STAMP, stamp)


def _admit_agents(peer: LocalPeer) -> bool:
    """Ask about new agents, admit the approved ones, and return False if that must be retried."""
    from peer.agents.admission import ADMISSION_PROBLEM, review_admissions

    approved = review_admissions(peer)
    if not (approved or peer.home.problems.list_open(ADMISSION_PROBLEM)):
        return True
    from peer.agents.admitter import admit_approved

    return admit_approved(peer, approved)


def _stop_early(tick: Tick) -> None:
    tick.is_stopped = True
    tick.report.problems.append(
        "the tick was stopped early, as it was told; the next tick will continue its work"
    )


def _review_standbys(tick: Tick) -> None:
    from peer.agents.standby.review import review_standbys

    tick.report.problems += review_standbys(tick.peer)
    tick.authorization = get_authorization(tick.peer)


def _follow_up_questions(tick: Tick) -> None:
    from peer.service.tick.questions import follow_up_questions

    with tick.peer.home.db.pin_data_version():
        tick.report.problems += follow_up_questions(tick.peer)


def _update_agent(tick: Tick) -> None:
    from peer.agents.runner.launcher import update_agent
    from peer.agents.workspace.store import list_proposals

    update_agent(tick.peer)
    if get_authorization(tick.peer).may_act and list_proposals(tick.peer, "waiting", "approved"):
        from peer.agents.proposals.lifecycle import update_proposals

        update_proposals(tick.peer)


def _is_gossip_due(tick: Tick) -> bool:
    if tick.authorization.linked_clusters:
        return tick.is_alone  # Otherwise the linked identities tick first.
    # The state of a link that was removed must be cleared.
    return bool(tick.peer.home.state.list_suffixes(state_keys.LINK_START_ROW_ID))


def _gossip(tick: Tick) -> None:
    from peer.knowledge.gossip.forward import forward_knowledge

    forward_knowledge(tick.peer, tick.report)


def _queue_copies(tick: Tick) -> None:
    """Copy the restricted items to their readers if the items or the readers may have changed."""
    peer, state = tick.peer, tick.peer.home.state
    if (stamp := summarize_copy_inputs(peer)) != state.get(state_keys.COPY_STAMP):
        from peer.bus.mail.restricted import queue_copies

        queue_copies(peer, may_wait=True)
        with peer.home.transaction(durable=False):
            state.put(state_keys.COPY_STAMP, stamp)


def _may_have_listings(tick: Tick) -> bool:
    db = tick.peer.home.db
    if is_agent_home(tick.peer.home) or len(list_inbox_machines(tick.peer)) < 2:
        return False
    has_work = any(hooks.has_work(db) for hooks in list_hooks(StorageHooks))
    return has_work or bool(tick.peer.home.state.get(state_keys.LISTED_UNTIL))


def _send_listings(tick: Tick) -> None:
    from peer.agents.requests.listings import send_task_listings

    send_task_listings(tick.peer)


def _share_inbox(tick: Tick) -> None:
    """Update the inbox on the user's other machines if it or they may have changed."""
    peer, home = tick.peer, tick.peer.home
    if len(machines := list_inbox_machines(peer)) < 2:
        return
    neighbours = filter(None, map(home.neighbours.all().get, machines))
    states = [(row.name, row.epoch, row.state == "dead") for row in neighbours]
    blocked_addresses = [  # A machine's cursor waits while its send window is full.
        address
        for address in home.sent.list_pending_audiences()
        if peer.short_name(address) in machines
        and not has_window_space(peer, home.sent.get_stream(home.state.epoch, address))
    ]

    def summarize() -> str:
        return ascii((machines, states, blocked_addresses, home[InboxStore].get_last_row_ids()))

    if summarize() != home.state.get(state_keys.INBOX_STAMP):
        from peer.bus.mail.shared_inbox import share_inbox

        with home.transaction():
            has_more = share_inbox(peer)
            home.state.put(state_keys.INBOX_STAMP, "unfinished" if has_more else summarize())


def _write_results(tick: Tick) -> None:
    peer, authorization, report = tick.peer, tick.authorization, tick.report
    report.problems += [f"halted: {line}" for line in describe_halts(authorization.halts)]
    if authorization.withheld_orders:
        report.state = "paused"
        report.problems.append(
            "paused: a halt or resume order is missing from the shared folder; see `peer status "
            "attention`"
        )
        return
    if authorization.may_act:
        if not get_worker_pool(peer.name):
            withdraw_obsolete_approvals(peer)
            _share_rules(peer, authorization)
            _share_approvals(peer)
            advance_approvals(peer)
            send_escalations(peer)
        if peer.home.state.list_suffixes(state_keys.REMOTE_ROSTER_SOURCE):
            from peer.trust.governance.remote_members import refresh_remote_rosters

            refresh_remote_rosters(peer)
    else:
        report.state = "paused"
        if not authorization.halts:
            report.problems.append(
                "paused: the charter is missing from the shared folder; any peer that has it "
                "will restore it in its next tick"
            )
    must_truncate = authorization.may_act and peer.home.state.get(state_keys.TRUNCATION_DUE)
    previous_seq = peer.home.state.get(state_keys.HEARTBEAT_SEQ)
    try:
        with get_batching(peer.share).batch():
            _write_files(tick)
    except ShareError:
        report.seq = 0  # The heartbeat was not published.
        raise
    report.seq = report.seq or previous_seq
    pushes.update_deadline(peer, has_pushed=report.seq != previous_seq)
    if must_truncate and peer.should_continue():
        truncate_history(peer)


def _write_files(tick: Tick) -> None:
    """Write pages, and then copies, receipts and the heartbeat."""
    peer, authorization, report = tick.peer, tick.authorization, tick.report
    batching = get_batching(peer.share)
    is_due = (
        is_heartbeat_due(peer, halted=authorization.halted)
        or pushes.has_urgent_receipts(peer, len(tick.received_pages))
        or pushes.is_deadline_reached(peer)
    )
    tick.postponer.release_waiters()
    if authorization.may_act:
        deliver_pending(peer, report, is_pushing=is_due)
    if is_agent_home(peer.home) and is_handover_due(peer.home):
        _acknowledge(tick, is_due=is_due)  # Another machine waits for the final copy.
    else:
        tick.postponer.postpone("mail", partial(_acknowledge, tick, is_due=is_due))
    if authorization.may_act:
        withdraw_compromised_pages(peer, report)
        apply_retention(tick)
    if is_due or batching.has_deferred_writes():
        tick.postponer.postpone(
            "heartbeat",
            partial(_announce, tick),
            # A command that publishes signs a heartbeat without the tick lock.
            is_outdated=lambda: peer.home.state.get(state_keys.HEARTBEAT_SEQ) != report.seq,
        )


def _acknowledge(tick: Tick, *, is_due: bool) -> None:
    peer, report = tick.peer, tick.report
    batching = get_batching(peer.share)
    if exchanges_copies(peer):  # Before the receipts, so that acknowledged mail is in the copies.
        is_free = is_due or batching.has_deferred_writes() or not batching.is_rate_limited
        _exchange_copies(peer, report, may_write=is_free)
    if is_due or batching.has_deferred_writes():
        schedule_progress_receipts(peer)
        write_due_receipts(peer, report)
        delete_inbox_pages(peer, tick.received_pages, report)


def _announce(tick: Tick) -> None:
    tick.report.seq = publish_current_heartbeat(tick.peer, halted=tick.authorization.halted)


def _exchange_copies(peer: LocalPeer, report: TickReport, *, may_write: bool) -> None:
    from peer.agents.replication import receive, send

    try:
        if not is_agent_home(peer.home):
            receive.receive_copies(peer, may_write=may_write)
        elif is_handover_due(peer.home):
            from peer.agents.moving.handover import send_final_copy

            send_final_copy(peer)
        elif may_write:
            send.send_copies(peer)
    except ShareUnavailableError:
        raise
    except SomaError as error:  # The mail must still flow.
        report.problems.append(f"an agent's copy was not updated: {error}")


def _finish_erasures(tick: Tick) -> None:
    home = tick.peer.home
    _erase_relays_of_replaced_bridges(tick.peer)
    home.erasures.erase_orphans(home.state.age_days)
    home.erasures.purge_if_needed()


def _erase_relays_of_replaced_bridges(peer: LocalPeer) -> None:
    """Give up the copies in a hierarchy that no retraction or erasure could follow (LINK-123)."""
    pairs = peer.home.erasures.list_vertical_bridges(peer.identity.cluster)
    if not pairs or (roster := get_authorization(peer).roster) is None:
        return
    roles = {
        (member.name, role) for member in roster.members if member.active for role in member.roles
    }
    for bridge, source in pairs:
        role = LINK_ROLE_PREFIX + source
        if (peer.short_name(bridge), role) not in roles and any(role == held for _, held in roles):
            with peer.home.transaction():
                peer.home.erasures.erase_relays(bridge, source)


def _save_report(peer: LocalPeer, report: TickReport) -> None:
    with peer.home.transaction(durable=False):
        if peer.home.quarantine.needs_trim:
            peer.home.quarantine.trim(peer.home.state.get(state_keys.TICK))
        encoded = canonical.encode(report.to_stored_json())
        peer.home.state.put_all(
            {state_keys.TICK_REPORT: encoded, state_keys.TICK_ENDED_AT: peer.clock.wall_ms()}
        )


_PHASES = (
    Job("start", lambda tick: _start_tick(tick.peer, tick.report), acts=False),
    Job("documents", lambda tick: _load_documents(tick.peer, tick.report), acts=False),
    Job("join", _continue_join, lambda tick: is_joining(tick.peer.folder), acts=False),
    Job("preflight", lambda tick: _run_preflight_checks(tick.peer, tick.report), acts=False),
    Job("receive", _receive, acts=False),
    Job("admissions", _admit_joiners, lambda tick: has_open_tickets(tick.peer), acts=False),
    Job("handlers", _process, lambda tick: tick.peer.home.received.count_ready_items()),
    Job(
        "decisions",
        _apply_decisions,
        lambda tick: tick.peer.home.state.has(state_keys.RECEIVED_DECISIONS),
    ),
    Job(
        "orders",
        _answer_controls,
        lambda tick: tick.peer.home.state.list_suffixes(state_keys.RECEIVED_CONTROL),
    ),
    Job("extensions", lambda tick: tick.run_stage("processed"), acts=False),
    Job("self-checks", lambda tick: run_self_checks(tick.peer, tick.report), in_pools=False),
    Job("stop request", _stop_early, lambda tick: not tick.peer.should_continue(), acts=False),
    Job(
        "liveness",
        lambda tick: update_liveness(tick.peer, tick.authorization, tick.report),
        acts=False,
    ),
    Job("standbys", _review_standbys, lambda tick: is_review_due(tick.peer), in_pools=False),
    Job(
        "questions", _follow_up_questions, lambda tick: is_follow_up_due(tick.peer), in_pools=False
    ),
    Job("gossip", _gossip, _is_gossip_due),
    Job("extensions", lambda tick: tick.run_stage("sending"), acts=False),
    Job(
        "copies",
        _queue_copies,
        lambda tick: tick.peer.home.state.has(state_keys.LAST_RESTRICTED_ROW_ID),
    ),
    Job(
        "copies",
        lambda tick: backfill_new_agents(tick.peer, tick.authorization),
        lambda tick: is_backfill_due(tick.peer, tick.authorization),
    ),
    Job("causes", _update_agent, lambda tick: is_agent_home(tick.peer.home), acts=False),
    Job("assignments", lambda tick: update_assignments(tick.peer), in_pools=False),
    Job("listings", _send_listings, _may_have_listings, in_pools=False),
    Job("inbox", _share_inbox, in_pools=False),
    Job("pages, receipts and heartbeat", _write_results, acts=False),
    Job("erasures", _finish_erasures, acts=False),
    Job("extensions", lambda tick: tick.run_stage("written"), acts=False),
)

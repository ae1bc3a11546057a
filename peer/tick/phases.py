"""One tick: wake, check, listen, receive, act, judge neighbours, deliver, heartbeat.

Rules: every phase may be killed anywhere; the next tick finds out from home and share what is
left to do. A halted peer reads, receipts and beats, and neither acts nor sends. A peer that is
paused for another reason writes nothing to the shared folder.
"""

from __future__ import annotations

from functools import partial

from peer.core import lock
from peer.core.context import Context
from peer.core.tick_report import TickReport
from peer.delivery import key_state
from peer.delivery.card import upgrade_card
from peer.delivery.read_heartbeats import read_member_heartbeats
from peer.delivery.receive import delete_inbox_pages, receive_pages
from peer.delivery.send import deliver_pending
from peer.delivery.write_heartbeat import publish_heartbeat
from peer.delivery.write_receipts import audit_own_receipt, write_due_receipts
from peer.governance import authorization as governance_authorization
from peer.governance import refresh
from peer.governance.authorization import Authorization
from peer.governance.escalations import send_escalations
from peer.governance.goals import unflag_announcements
from peer.health.alerts import run_self_checks
from peer.health.liveness import update_liveness
from peer.knowledge.mentoring.search import request_mentor_if_due
from peer.storage import statistics
from peer.storage.key_value import MEMBERS_SOURCE_PREFIX
from peer.tick.retention import apply_retention, withdraw_compromised_pages
from soma_protocol import canonical
from soma_protocol.errors import HumanNeededError, ShareError, ShareUnavailableError
from soma_protocol.governance.documents import SQUAD_ROLE_PREFIX, describe_halts
from soma_protocol.messages import Note
from soma_registry import peer_folder
from soma_registry.layout import PageName

LOST_KEY_NOTICE = "lost-key"  # of what a person is told


def run_tick(peer: Context) -> TickReport:
    """Run one tick; ShareError where the shared folder cannot be used (exit 5).

    The report's state is `busy` where another tick of this peer runs, and `paused` where the peer
    may not act; `human` then says what a person must do, where one must.
    """
    report = TickReport(peer.name)
    with lock.try_acquire(peer.folder) as mine:
        if mine:
            run_locked_tick(peer, report)
        else:
            report.state = "busy"
    return report


def run_locked_tick(peer: Context, report: TickReport) -> None:
    """`tick` for whoever holds the lock; what was done before a fault stands in the report."""
    try:
        _run_phases(peer, report)
    except HumanNeededError as error:
        report.state = "paused"
        report.human = str(error)
    report.truncate_problems()
    _save_report(peer, report)


def receive_only(peer: Context) -> bool:
    """Receive what has arrived and leave the rest to a tick; whether that was all there is.

    Nothing is acted upon, because the next tick may be that of a program with handlers of its own,
    and nothing is told to anybody. Not while a tick runs.
    """
    with lock.try_acquire_briefly(peer.folder) as mine:
        if not mine:
            return False
        try:
            key_state.require_not_paused(peer)
            refresh.refresh_documents(peer)
            key_state.reload_signing_key(peer)
            if key_state.is_rotation_due(
                peer
            ):  # under the old key I am no member, and read nothing
                key_state.rotate_key(peer)
            governance_authorization.cache_roster_digest(peer)
            governance_authorization.cache_halt_status(peer)
            if governance_authorization.get_authorization(peer).member is not None:
                _receive_items(peer, TickReport(peer.name))
        except (HumanNeededError, ShareError):
            return False  # the next tick says why
        return peer.should_continue()


def _receive_items(
    peer: Context, report: TickReport, *, will_process: bool = False
) -> tuple[Authorization, list[PageName]]:
    """What is new of others; with what stewards say by now, and the messages to be discarded.

    Where this peer `acts` notes are processed as they come: only a program's own handler does
    anything about one.
    """
    fresh = read_member_heartbeats(peer, governance_authorization.get_authorization(peer), report)
    authorization = governance_authorization.get_authorization(peer)
    ignores = partial(_is_unhandled_note, peer) if will_process and authorization.may_act else None
    return authorization, receive_pages(peer, authorization, report, fresh, ignores)


def _is_unhandled_note(peer: Context, kind: str) -> bool:
    """Whether no handler does anything about a kind of message."""
    from peer.tick.routing import get_handlers  # which an idle tick can spare

    return kind == Note.kind and kind not in get_handlers(peer)


def _run_phases(peer: Context, report: TickReport) -> None:
    _start_tick(peer, report)
    _run_preflight_checks(peer, report)
    authorization, done = _receive_items(peer, report, will_process=True)
    watch = _HaltWatcher(peer, authorization)
    if authorization.may_act:
        unflag_announcements(peer)
        if report.processed:
            peer.progress(report.processed, report.received, "items processed")
        if peer.home.received.count_ready_items():
            from peer.tick.process import (
                process_items,  # with all that is known, which an idle tick can spare
            )

            process_items(peer, report, watch.may_act)
        if watch.authorization.may_act:
            report.problems += _count_votes(peer)
            run_self_checks(peer, report)
    if not peer.should_continue():
        report.problems.append("ended before its time, as asked; the next tick goes on from here")
        return
    update_liveness(peer, watch.authorization, report)
    if watch.authorization.may_act:
        request_mentor_if_due(peer, watch.authorization)
    _sync_remote_tasks(peer, watch.authorization, report)
    if peer.settings.brain.every and watch.authorization.may_act:
        from peer.tasks.brain import schedule_cycle  # few peers have one

        report.problems += filter(None, [schedule_cycle(peer)])
    _write_results(peer, watch.authorization, report, done)
    peer.home.erasures.erase_orphans(peer.home.state.age_days)
    peer.home.erasures.purge_if_needed()


def _start_tick(peer: Context, report: TickReport) -> None:
    if len(peer.home.state.get_many("code", "paused")) == 2:
        refresh.refresh_documents(peer)
        key_state.resume_if_invitation_revoked(peer)
    key_state.require_not_paused(peer)
    state = peer.home.state
    now = peer.clock.wall_ms()
    behind = state.get_int("last_wall") - now
    if behind > 60_000:
        report.problems.append(
            f"the clock is {behind // 1000} s behind the last tick; check it with `peer doctor`"
        )
    with peer.home.transaction(durable=False):
        report.tick = state.get_int("tick") + 1
        state.put_all({"tick": report.tick, "tick_began": now})


def _run_preflight_checks(peer: Context, report: TickReport) -> None:
    peer.last_polled_ms.clear()
    report.problems += refresh.refresh_documents(peer)
    if _follow_relocation(peer):
        report.problems.append(f"the shared folder is {peer.identity.share} from now on")
        report.problems += refresh.refresh_documents(peer)
    if key_state.is_rotation_due(peer):
        key_state.rotate_key(peer)
    key_state.finish_key_rotation(peer)
    authorization = governance_authorization.get_authorization(peer)
    governance_authorization.cache_roster_digest(peer)
    governance_authorization.cache_halt_status(peer)
    _update_lost_key_notice(peer, authorization)
    if authorization.member is None:
        raise HumanNeededError(_explain_non_membership(peer, authorization))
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
    if not peer_folder.probe_write(peer.share, peer.name, probe):
        raise ShareUnavailableError(
            "the shared folder gave back other bytes than were written; check the drive"
        )


def _follow_relocation(peer: Context) -> bool:
    """Whether I go on in another place, because stewards moved the shared folder there."""
    roster = governance_authorization.get_authorization(peer).roster
    if roster is None or roster.share in (None, peer.identity.followed):
        return False
    from peer.membership.relocate import follow_relocation  # seldom more than once in a life

    return follow_relocation(peer)


def _explain_non_membership(peer: Context, authorization: Authorization) -> str:
    lost = key_state.describe_revoked_key(peer)
    if lost is not None:
        return f"{lost[0]}: {lost[1]}"
    return f"{peer.name} is not admitted; a steward runs `{key_state.format_admit_command(peer)}`"


def _update_lost_key_notice(peer: Context, authorization: Authorization) -> None:
    """A person hears it once that my key counts no more, and no more when one counts."""
    lost = key_state.describe_revoked_key(peer)
    now = peer.clock.wall_ms()
    if lost is not None:
        with peer.home.transaction():
            peer.home.notices.open_or_update(LOST_KEY_NOTICE, "human", *lost, now)
    elif any(one.key == LOST_KEY_NOTICE for one in peer.home.notices.list_open()):
        with peer.home.transaction():
            peer.home.notices.resolve(LOST_KEY_NOTICE, now)


def _restore_folders(peer: Context, report: TickReport) -> None:
    """My folders in the shared folder are there and are folders; whatever took their place goes."""
    if not peer_folder.has_required_folders(peer.share, peer.name):
        peer_folder.ensure_peer_folders(peer.share, peer.name)
        report.problems.append(
            "folders of mine were missing in the shared folder; they were made anew"
        )


def _queue_receipts_for_new_epoch(peer: Context, authorization: Authorization) -> None:
    """In a new epoch everybody hears from me what I hold, so that it offers the rest again."""
    if not peer.home.state.get_int("greet") or authorization.roster is None:
        return
    with peer.home.transaction():
        for member in authorization.roster.members:
            if member.active and member.name != peer.name:
                peer.home.received.schedule_receipt(peer.full_address(member.name))
                # Mail of a life that was lost may still lie there, to be fetched.
                peer.home.state.put(f"mail:{peer.full_address(member.name)}", 1)
        peer.home.state.delete("greet")


class _HaltWatcher:
    """Looks at the orders again, at most once a second, while a long tick acts."""

    def __init__(self, peer: Context, authorization: Authorization) -> None:
        self._peer = peer
        self.authorization = authorization

    def may_act(self) -> bool:
        refresh.refresh_documents(self._peer)
        self.authorization = governance_authorization.get_authorization(self._peer)
        return self.authorization.may_act


def _sync_remote_tasks(peer: Context, authorization: Authorization, report: TickReport) -> None:
    """Say in my heartbeat what I do for others, and take back what nobody does for me."""
    member = authorization.member
    in_squad = member is not None and any(
        role.startswith(SQUAD_ROLE_PREFIX) for role in member.roles
    )
    if in_squad or statistics.has_any_task(peer.home.db):
        from peer.tasks import (
            assignee,
            claims,
            dispatch,  # most peers work for themselves
        )

        assignee.record_capacity(peer, may_act=authorization.may_act)
        if authorization.may_act:
            assignee.cancel_unauthorized_tasks(peer)
            report.problems += dispatch.expire_leases(peer)
            claims.advertise_tasks(peer)


def _count_votes(peer: Context) -> list[str]:
    if not statistics.has_any_vote(peer.home.db):
        return []
    from peer.voting.tally import tally_votes

    return tally_votes(peer)


def _write_results(
    peer: Context, authorization: Authorization, report: TickReport, received_pages: list[PageName]
) -> None:
    report.problems += [f"halted: {line}" for line in describe_halts(authorization.halts)]
    if authorization.withheld_orders:
        report.state = "paused"
        report.problems.append("paused: somebody hides a steward's order; see `peer attention`")
        return
    if authorization.may_act:
        send_escalations(peer)
        if authorization.linked_clusters or peer.home.state.list_suffixes(
            key_state.LINK_STARTED_PREFIX
        ):
            from peer.gossip.forward import forward_knowledge  # few members belong to two clusters

            forward_knowledge(peer, report)
        if peer.home.state.list_suffixes(MEMBERS_SOURCE_PREFIX):
            from peer.governance.remote_members import refresh_remote_rosters

            refresh_remote_rosters(peer)
        deliver_pending(peer, report)
    else:
        report.state = "paused"
        if not authorization.halts:
            report.problems.append(
                "paused: the charter is missing in the shared folder; the tick of whoever knows it"
                " puts it back"
            )
    write_due_receipts(peer, report)
    delete_inbox_pages(peer, received_pages, report)
    if authorization.may_act:
        withdraw_compromised_pages(peer, report)
        apply_retention(peer, report)
    lifecycle = statistics.get_busiest_lifecycle(
        peer.home.db, peer.home.state, peer.clock.wall_ms()
    )
    report.seq = publish_heartbeat(
        peer, "paused" if authorization.halted else lifecycle, halted=authorization.halted
    )


def _save_report(peer: Context, report: TickReport) -> None:
    with peer.home.transaction(durable=False):
        if peer.home.quarantine.needs_trim:
            peer.home.quarantine.trim(peer.home.state.get_int("tick"))
        kept = canonical.encode(report.to_stored_json())
        peer.home.state.put_all({"report": kept, "tick_ended": peer.clock.wall_ms()})

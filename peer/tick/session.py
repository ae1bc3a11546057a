"""One tick: wake, check, listen, receive, act, judge neighbours, deliver, heartbeat.

Rules: every phase may be killed anywhere; the next tick finds out from home and share what is
left to do. A halted peer reads, receipts and beats, and neither acts nor sends. A peer that is
paused for another reason writes nothing to the shared folder.
"""

from __future__ import annotations

from functools import partial

from peer.core import lock
from peer.core.context import Context
from peer.core.report import Report
from peer.delivery import own_key
from peer.delivery.card import renew_card
from peer.delivery.heartbeat import beat
from peer.delivery.inbox import discard, receive
from peer.delivery.neighbours import listen
from peer.delivery.outbox import deliver
from peer.delivery.own_receipts import audit, write_receipts
from peer.governance import in_force, refresh
from peer.governance.escalations import escalate
from peer.governance.goals import unflag_announcements
from peer.governance.in_force import Authorization
from peer.health.failure_detector import judge_neighbours
from peer.health.self_check import check_self
from peer.knowledge.mentor_search import guide
from peer.storage import statistics
from peer.storage.state import SHOWN_BY
from peer.tick.retention import retire, withdraw_compromised_pages
from protocol import canonical
from protocol.errors import HumanNeededError, ShareError, ShareUnavailableError
from protocol.governance.documents import SQUAD, describe_halts
from protocol.messages import Note
from registry import peer_folder
from registry.layout import PageName

LOST_KEY = "lost-key"  # of what a person is told


def tick(peer: Context) -> Report:
    """Run one tick; ShareError where the shared folder cannot be used (exit 5).

    The report's state is `busy` where another tick of this peer runs, and `paused` where the peer
    may not act; `human` then says what a person must do, where one must.
    """
    report = Report(peer.name)
    with lock.held(peer.folder) as mine:
        if mine:
            tick_locked(peer, report)
        else:
            report.state = "busy"
    return report


def tick_locked(peer: Context, report: Report) -> None:
    """`tick` for whoever holds the lock; what was done before a fault stands in the report."""
    try:
        _session(peer, report)
    except HumanNeededError as error:
        report.state, report.human = "paused", str(error)
    report.shorten()
    _keep(peer, report)


def take_in(peer: Context) -> bool:
    """Receive what has arrived and leave the rest to a tick; whether that was all there is.

    Nothing is acted upon, because the next tick may be that of a program with handlers of its own,
    and nothing is told to anybody. Not while a tick runs.
    """
    with lock.glance(peer.folder) as mine:
        if not mine:
            return False
        try:
            own_key.check_paused(peer)
            refresh.refresh_documents(peer)
            own_key.keep_up(peer)
            if own_key.is_change_due(peer):  # under the old key I am no member, and read nothing
                own_key.change(peer)
            in_force.note_roster(peer)
            in_force.note_free(peer)
            if in_force.authorization(peer).member is not None:
                _receive(peer, Report(peer.name))
        except (HumanNeededError, ShareError):
            return False  # the next tick says why
        return peer.goes_on()


def _receive(
    peer: Context, report: Report, *, acts: bool = False
) -> tuple[Authorization, list[PageName]]:
    """What is new of others; with what stewards say by now, and the messages to be discarded.

    Where this peer `acts` notes are processed as they come: only a program's own handler does
    anything about one.
    """
    fresh = listen(peer, in_force.authorization(peer), report)
    authorization = in_force.authorization(peer)
    ignores = partial(_ignores, peer) if acts and authorization.may_act else None
    return authorization, receive(peer, authorization, report, fresh, ignores)


def _ignores(peer: Context, kind: str) -> bool:
    """Whether no handler does anything about a kind of message."""
    from peer.tick.dispatch import handlers_of  # which an idle tick can spare

    return kind == Note.kind and kind not in handlers_of(peer)


def _session(peer: Context, report: Report) -> None:
    _wake(peer, report)
    _check(peer, report)
    authorization, done = _receive(peer, report, acts=True)
    watch = _OrderWatch(peer, authorization)
    if authorization.may_act:
        unflag_announcements(peer)
        if report.processed:
            peer.progress(report.processed, report.received, "items processed")
        if peer.home.received.waiting():
            from peer.tick.act import act  # with all that is known, which an idle tick can spare

            act(peer, report, watch.may_act)
        if watch.authorization.may_act:
            report.problems += _count_votes(peer)
            check_self(peer, report)
    if not peer.goes_on():
        report.problems.append("ended before its time, as asked; the next tick goes on from here")
        return
    judge_neighbours(peer, watch.authorization, report)
    if watch.authorization.may_act:
        guide(peer, watch.authorization)
    _share_work(peer, watch.authorization, report)
    if peer.settings.brain.every and watch.authorization.may_act:
        from peer.tasks.brain import wake  # few peers have one

        report.problems += filter(None, [wake(peer)])
    _write_results(peer, watch.authorization, report, done)
    peer.home.erasures.forget_orphans(peer.home.state.days_lived)
    peer.home.erasures.scrub()


def _wake(peer: Context, report: Report) -> None:
    if len(peer.home.state.some("code", "paused")) == 2:
        refresh.refresh_documents(peer)
        own_key.hear_decision(peer)
    own_key.check_paused(peer)
    state, now = peer.home.state, peer.clock.wall_ms()
    behind = state.number("last_wall") - now
    if behind > 60_000:
        report.problems.append(
            f"the clock is {behind // 1000} s behind the last tick; check it with `peer doctor`"
        )
    with peer.home.transaction(durable=False):
        report.tick = state.number("tick") + 1
        state.put_all({"tick": report.tick, "tick_began": now})


def _check(peer: Context, report: Report) -> None:
    peer.looked.clear()
    report.problems += refresh.refresh_documents(peer)
    if _has_moved(peer):
        report.problems.append(f"the shared folder is {peer.identity.share} from now on")
        report.problems += refresh.refresh_documents(peer)
    if own_key.is_change_due(peer):
        own_key.change(peer)
    own_key.settle(peer)
    authorization = in_force.authorization(peer)
    in_force.note_roster(peer)
    in_force.note_free(peer)
    _tell_of_key(peer, authorization)
    if authorization.member is None:
        raise HumanNeededError(_not_a_member(peer, authorization))
    if authorization.hidden_orders:
        return
    own_key.check_code(peer)
    own_key.check_heartbeat(peer)
    _keep_folders(peer, report)
    own_key.check_feed(peer)
    audit(peer, (*authorization.others, *authorization.mailboxes))
    _owe_receipts_to_all(peer, authorization)
    renew_card(peer, authorization)
    probe = canonical.b32(peer.entropy.draw(16)).encode()
    if not peer_folder.probe_write(peer.share, peer.name, probe):
        raise ShareUnavailableError(
            "the shared folder gave back other bytes than were written; check the drive"
        )


def _has_moved(peer: Context) -> bool:
    """Whether I go on in another place, because stewards moved the shared folder there."""
    roster = in_force.authorization(peer).roster
    if roster is None or roster.share in (None, peer.identity.followed):
        return False
    from peer.membership.follow import follow  # seldom more than once in a life

    return follow(peer)


def _not_a_member(peer: Context, authorization: Authorization) -> str:
    lost = own_key.lost_key(peer)
    if lost is not None:
        return f"{lost[0]}: {lost[1]}"
    return f"{peer.name} is not admitted; a steward runs `{own_key.admission(peer)}`"


def _tell_of_key(peer: Context, authorization: Authorization) -> None:
    """A person hears it once that my key counts no more, and no more when one counts."""
    lost, now = own_key.lost_key(peer), peer.clock.wall_ms()
    if lost is not None:
        with peer.home.transaction():
            peer.home.concerns.renew(LOST_KEY, "human", *lost, now)
    elif any(one.key == LOST_KEY for one in peer.home.concerns.all()):
        with peer.home.transaction():
            peer.home.concerns.resolve(LOST_KEY, now)


def _keep_folders(peer: Context, report: Report) -> None:
    """My folders in the shared folder are there and are folders; whatever took their place goes."""
    if not peer_folder.is_whole(peer.share, peer.name):
        peer_folder.make_folders(peer.share, peer.name)
        report.problems.append(
            "folders of mine were missing in the shared folder; they were made anew"
        )


def _owe_receipts_to_all(peer: Context, authorization: Authorization) -> None:
    """In a new epoch everybody hears from me what I hold, so that it offers the rest again."""
    if not peer.home.state.number("greet") or authorization.roster is None:
        return
    with peer.home.transaction():
        for member in authorization.roster.members:
            if member.active and member.name != peer.name:
                peer.home.received.owe_receipt(peer.full(member.name))
                # Mail of a life that was lost may still lie there, to be fetched.
                peer.home.state.put(f"mail:{peer.full(member.name)}", 1)
        peer.home.state.forget("greet")


class _OrderWatch:
    """Looks at the orders again, at most once a second, while a long tick acts."""

    def __init__(self, peer: Context, authorization: Authorization) -> None:
        self._peer = peer
        self.authorization = authorization

    def may_act(self) -> bool:
        refresh.refresh_documents(self._peer)
        self.authorization = in_force.authorization(self._peer)
        return self.authorization.may_act


def _share_work(peer: Context, authorization: Authorization, report: Report) -> None:
    """Say in my heartbeat what I do for others, and take back what nobody does for me."""
    member = authorization.member
    in_squad = member is not None and any(role.startswith(SQUAD) for role in member.roles)
    if in_squad or statistics.had_tasks(peer.home.db):
        from peer.tasks import claims, guests, team  # most peers work for themselves

        guests.note_work(peer, may_act=authorization.may_act)
        if authorization.may_act:
            guests.end_unwanted(peer)
            report.problems += team.take_back(peer)
            claims.show(peer)


def _count_votes(peer: Context) -> list[str]:
    if not statistics.are_votes(peer.home.db):
        return []
    from peer.voting.tally import settle

    return settle(peer)


def _write_results(
    peer: Context, authorization: Authorization, report: Report, done: list[PageName]
) -> None:
    report.problems += [f"halted: {line}" for line in describe_halts(authorization.halts)]
    if authorization.hidden_orders:
        report.state = "paused"
        report.problems.append("paused: somebody hides a steward's order; see `peer attention`")
        return
    if authorization.may_act:
        escalate(peer)
        if authorization.carries or peer.home.state.flags(own_key.LINK_BEGAN):
            from peer.links.carry import carry  # few members belong to two clusters

            carry(peer, report)
        if peer.home.state.flags(SHOWN_BY):
            from peer.governance.members_abroad import look_at_members

            look_at_members(peer)
        deliver(peer, report)
    else:
        report.state = "paused"
        if not authorization.halts:
            report.problems.append(
                "paused: the charter is missing in the shared folder; the tick of whoever knows it"
                " puts it back"
            )
    write_receipts(peer, report)
    discard(peer, done, report)
    if authorization.may_act:
        withdraw_compromised_pages(peer, report)
        retire(peer, report)
    lifecycle = statistics.lifecycle(peer.home.db, peer.home.state, peer.clock.wall_ms())
    report.seq = beat(
        peer, "paused" if authorization.halted else lifecycle, halted=authorization.halted
    )


def _keep(peer: Context, report: Report) -> None:
    with peer.home.transaction(durable=False):
        if peer.home.quarantine.touched:
            peer.home.quarantine.trim(peer.home.state.number("tick"))
        kept = canonical.encode(report.kept())
        peer.home.state.put_all({"report": kept, "tick_ended": peer.clock.wall_ms()})

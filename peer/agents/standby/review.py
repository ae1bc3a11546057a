"""Bring a machine in line with the roster as the standby of its user's agents, in each tick.

| The agent's key here | Its machine          | Action                                        |
|----------------------|----------------------|-----------------------------------------------|
| spare, still running | any                  | Step down                                     |
| not listed yet       | any                  | Check the readiness                           |
| ended, or revoked    | any                  | Delete the key and the secrets                |
| spare                | alive, or halted     | Check the readiness                           |
| spare                | dead, with due work  | Take over if that is safe, and otherwise ask  |
| active, not running  | this one             | Take over if it is ready, and otherwise ask   |

The last case follows the revocation of the host, or a takeover that was killed.
"""

from __future__ import annotations

from peer.agents import identities
from peer.agents.moving.plan import MovePlan, plan_move
from peer.agents.moving.restore import restore_agent
from peer.agents.replication.copies import find_copy
from peer.agents.replication.receive import receive_copies
from peer.agents.standby import evidence
from peer.agents.standby.approval import build_takeover
from peer.agents.standby.listing import is_promoted_by_removal, is_removed, review_listing
from peer.agents.standby.readiness import check_standby, review_plan
from peer.agents.standby.step_down import must_step_down, report_retired_key, step_down
from peer.agents.standby.stop_report import report_unused_term
from peer.agents.standby_record import (
    Standby,
    find_standby,
    list_departed_agents,
    list_spared_agents,
    list_standbys,
    save_standby,
)
from peer.home.local_peer import LocalPeer
from peer.trust.approvals.kinds import require_approval
from peer.trust.governance.authorization import get_authorization
from soma_protocol.errors import ShareUnavailableError, SomaError
from soma_protocol.governance.documents import Member
from soma_protocol.records import replace


def review_standbys(host: LocalPeer) -> list[str]:
    """Step down for, check or take over each agent with a spare key here, and return any errors.

    Raises:
        ShareUnavailableError: The shared folder cannot be reached now.
    """
    errors = []
    names = [member.name for member in (*list_spared_agents(host), *list_departed_agents(host))]
    names += (standby.name for standby in list_standbys(host))
    for name in dict.fromkeys(names):
        if identities.are_agents_locked(host):  # The command may wait for a lock of this process.
            break
        try:
            _review_agent(host, name)
        except ShareUnavailableError:
            raise
        except SomaError as error:  # The other agents and the mail must still be served.
            errors.append(f"this machine has failed as the standby of {name}: {error}")
            if standby := find_standby(host, name):
                _update_record(host, standby, replace(standby, obstacles=(str(error),)))
    return errors


def _review_agent(host: LocalPeer, name: str) -> None:
    member = get_authorization(host).find_member(name)
    if member is None or (must_step_down(host, member) and not step_down(host, member)):
        return
    if (stored := find_standby(host, name)) is None:
        report_retired_key(host, member)
        return
    if identities.has_agent(host, name):
        identities.forget_standby(host, name)  # A kill has interrupted the end of a move.
    elif review_listing(host, member, stored):
        identities.finish_clearing(host, name)
        _watch_host(host, member, report_unused_term(host, member, stored))


def _watch_host(host: LocalPeer, member: Member, stored: Standby) -> None:
    state = member.get_key_state(stored.key)
    standby = replace(stored, loss="", reason="")
    if not evidence.has_contact(host, member):
        standby = replace(standby, alone_at=host.clock.wall_ms())
    if state == "spare":
        standby = replace(standby, is_removed=is_removed(host, member))
    silence = evidence.find_silence(host, member) if state == "spare" else None
    if silence or state == "active":
        receive_copies(host, may_write=False)  # The tick would read them only later.
    standby = check_standby(host, member, standby)
    if not (state == "active" or (silence and _is_needed(host, member, standby, silence))):
        _update_record(host, stored, standby)
        return
    plan = plan_move(host, member, standby.directory)
    standby = review_plan(host, standby, plan)
    reason = _explain_question(host, standby, plan, silence)
    standby = replace(standby, loss=silence.stamp if silence else f"{member.term}", reason=reason)
    approval = build_takeover(host, standby)
    is_begun = 0 < standby.signed_term == member.term and not silence and not standby.wider_grants
    if is_begun or approval.state == "approved" or (approval.state == "open" and not reason):
        restore_agent(host, plan, "")
    elif _update_record(host, stored, standby):
        require_approval(host, approval)


def _is_needed(
    host: LocalPeer, member: Member, standby: Standby, silence: evidence.Silence
) -> bool:
    """Return whether an agent whose host is silent has work that waits for a takeover."""
    copy = find_copy(host, member.name)
    return (
        copy is not None
        and evidence.has_caught_up(host, member, silence)
        and evidence.is_settled(host, silence, standby.unsure_at)
        and not evidence.is_stopped(host, member, copy)
        and evidence.has_work(host, member, copy)
    )


def _explain_question(
    host: LocalPeer, standby: Standby, plan: MovePlan, silence: evidence.Silence | None
) -> str:
    """Return why a takeover needs the owner's approval, or "" if it is safe (STANDBY-3)."""
    if standby.wider_grants:
        return f"its grants are wider than those that you have confirmed on {host.name}"
    if standby.is_removed:
        return "it was removed on its former machine"
    if standby.obstacles:
        return f"{host.name} is not ready"
    if not plan.config.has_sandbox:
        return "it has no sandbox"
    if silence is None:
        is_unclear = is_promoted_by_removal(host, plan.member)
        return "its other key is revoked, but not that key's machine" if is_unclear else ""
    if not evidence.has_watched(host, silence):
        return f"{host.name} was asleep or offline for part of that time"
    has_contact = evidence.has_contact(host, plan.member, silence)
    if not (has_contact and evidence.is_settled(host, silence, standby.alone_at)):
        return _explain_isolation(host, plan.member, silence)
    return ""


def _explain_isolation(host: LocalPeer, member: Member, silence: evidence.Silence) -> str:
    if silence.host.at > host.clock.wall_ms():  # No other heartbeat then seems to be later.
        return f"the clock of {member.host} was ahead, so {host.name} cannot tell if it is cut off"
    return f"{host.name} sees no third machine, and so may be the one that is cut off"


def _update_record(host: LocalPeer, stored: Standby, standby: Standby) -> bool:
    """Replace a record, or return False if a command has changed it meanwhile."""
    if standby == stored:
        return True
    with host.home.transaction(durable=False):
        if find_standby(host, stored.name) != stored:
            return False
        save_standby(host, standby)
    return True

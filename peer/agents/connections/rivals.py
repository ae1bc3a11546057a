"""End the doubt about a machine that may still have run an agent (STANDBY-5, STANDBY-6).

| Event                             | Inputs up to then | Daily limits and routines' next runs |
|-----------------------------------|-------------------|--------------------------------------|
| It reports that it has not worked | Stay in doubt     | Limits continue from the copy        |
| It reports that it has worked     | Stay in doubt     | Start again, as after a move         |
| It is revoked, or confirmed off   | Stay in doubt     | Start again, as after a move         |

A machine that was confirmed off may still report. Open approvals keep their IDs, except for the
calls that a report names. A report also brings the owner's stops, and never a right (STANDBY-12).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from peer.agents.connections.approvals import decide_call
from peer.agents.connections.doubt import compute_denial_digest, describe_rival_call, extend_doubt
from peer.agents.connections.states import hold_again, save_call
from peer.agents.connections.store import CallStore
from peer.agents.definition.config import Rule, load_agent_config
from peer.agents.definition.editing import set_rule
from peer.agents.journal.store import CANCELLATION, JournalStore
from peer.agents.peers import iter_hosted_agents, open_host
from peer.agents.routines.inheritance import inherit_reminders
from peer.agents.turns.cancellation import cancel_request
from peer.agents.turns.limits import pause_agent
from peer.agents.turns.rivals import (
    AwaitedStop,
    ReportedStop,
    RivalCall,
    index_rules,
    list_rivals,
    load_rivalry,
    save_rivalry,
    save_rivals,
)
from peer.agents.turns.states import load_state
from peer.agents.turns.store import Request, TurnStore
from peer.home.local_peer import LocalPeer
from peer.home.storage import state_keys
from peer.trust.approvals.kinds import (
    RIVAL_KIND,
    ApprovalKind,
    build_approval,
    load_salt,
    request_rule_update,
    request_update,
    require_approval,
    store_decision,
)
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol.errors import HomeError, UsageError
from soma_protocol.messages import Item, Stopped
from soma_protocol.records import replace


def receive_report(agent: LocalPeer, item: Item, audience: str) -> None:
    """Apply an item of the kind `stopped` if the agent awaits it. Requires a transaction."""
    report, rivalry = item.body, load_rivalry(agent.home)
    assert isinstance(report, Stopped)
    machine = agent.short_name(item.head.author)
    awaited = [
        stop for stop in rivalry.awaited if stop.machine != machine or stop.term > report.term
    ]
    if audience != agent.address or len(awaited) == len(rivalry.awaited):
        return
    known = {each for stop in rivalry.awaited if stop not in awaited for each in stop.reminders}
    inherit_reminders(agent, [each for each in report.reminders if each.digest not in known])
    calls = (*rivalry.calls, *(RivalCall(machine=machine, call=call) for call in report.calls))
    inputs = (*rivalry.inputs, *report.inputs)
    newest = slice(-limits.handled_ids_max, None)
    reported = (*rivalry.reported, ReportedStop(machine=machine, has_worked=report.has_worked))
    updated = replace(rivalry, awaited=tuple(awaited), reported=reported)
    save_rivalry(agent.home, replace(updated, calls=calls[newest], inputs=inputs[newest]))
    if report.has_worked or machine in list_rivals(agent.home):
        _end_rival(agent, machine, has_worked=report.has_worked)
    [stop, *others] = rivalry.awaited
    if not (report.has_worked or others) and stop.term == report.term:
        _resume_limits(agent, stop)
    _hold_reported_calls(agent)
    copied = {each for stop in rivalry.awaited if stop not in awaited for each in stop.rules}
    _revoke_rules(agent, set() if report.rules is None else copied - {*report.rules})
    _repeat_stops(agent, report, machine)


def _revoke_rules(agent: LocalPeer, digests: set[str]) -> None:
    rules = index_rules(agent.home)
    revoked = [rules[digest] for digest in sorted(digests & rules.keys())]
    for connection, rule in revoked:
        try:
            set_rule(agent.home, connection, rule, is_present=False)
        except UsageError:  # The stored definition is damaged, and the rule must not apply.
            pause_agent(agent)
    if revoked:
        request_update(agent)
        with suppress(HomeError), open_host(agent) as host:
            request_rule_update(host)


def _repeat_stops(agent: LocalPeer, report: Stopped, machine: str) -> None:
    """Apply the pause, the denials and the cancellations that a replaced host has reported."""
    home = agent.home
    if report.is_paused:
        pause_agent(agent)
    for call in home[CallStore].list_open():
        if call.state != "sending" and compute_denial_digest(home, call) in report.denied:
            decide_call(agent, call, approve=False, reason=f"it was denied on {machine}")
    stored = home[TurnStore].load_requests(report.cancelled)
    for id in dict.fromkeys(report.cancelled):
        # One that has yet to arrive is then cancelled at once.
        request = stored.get(id) or Request(id, "", agent.clock.wall_ms(), is_by_owner=True)
        if not request.cancelled_at and load_state(agent, id) != "done":
            cancel_request(agent, request)
            for turn in home[TurnStore].list_request_turns(id)[-1:]:
                home[JournalStore].add_entry(turn.id, CANCELLATION, result="")


def _resume_limits(agent: LocalPeer, stop: AwaitedStop) -> None:
    """Let daily limits count the copy's calls, unless something since the takeover has lost any."""
    state = agent.home.state
    if state.get(state_keys.CALLS_LOST_UNTIL) == stop.replaced_at:
        state.put_all({state_keys.CALLS_LOST_UNTIL: stop.calls_lost_until or None})


def _end_rival(agent: LocalPeer, machine: str, *, has_worked: bool) -> None:
    save_rivals(agent.home, {*list_rivals(agent.home)} - {machine})
    extend_doubt(agent.home, agent.clock.wall_ms(), has_worked=has_worked)


def _hold_reported_calls(agent: LocalPeer) -> None:
    """Give each waiting call that a report names a new approval, which says so."""
    store = agent.home[CallStore]
    for call in store.list_unused_approvals(agent.clock.wall_ms()):
        if describe_rival_call(agent.home, call):
            store.save(call._replace(approved_until=0))
    for call in store.list_open():
        reason = describe_rival_call(agent.home, call)
        if reason in ("", call.reason) or call.state == "sending":
            continue
        if call.is_in_doubt:
            unknown = call._replace(state="unknown", reason=reason, sent_at=0)
            save_call(agent, unknown._replace(is_approved=False, is_announced=False))
        else:
            hold_again(agent, call, reason)


def review_rivals(agent: LocalPeer) -> None:
    """End the rivals that are revoked or confirmed off, and ask about those that hold calls."""
    authorization = get_authorization(agent)
    for machine in list_rivals(agent.home):
        if machine not in authorization.active_members:
            with agent.home.transaction():
                rivalry = load_rivalry(agent.home)  # Its name may pass to another machine.
                awaited = tuple(stop for stop in rivalry.awaited if stop.machine != machine)
                save_rivalry(agent.home, replace(rivalry, awaited=awaited))
                _end_rival(agent, machine, has_worked=True)
    ask_about_rivals(agent)


def ask_about_rivals(agent: LocalPeer) -> None:
    """Ask the owner whether the rivals that hold calls are off, and apply a stored approval."""
    for stop in _list_asked(agent):
        with suppress(HomeError), open_host(agent) as host:  # The next tick repeats it.
            if require_approval(host, _build_approval(host, agent, stop)):
                _confirm_off(agent, stop)


def _confirm_off(agent: LocalPeer, stop: AwaitedStop) -> None:
    with agent.home.transaction():
        if stop not in _list_asked(agent):  # Its report may just have come.
            return
        state, rivalry = agent.home.state, load_rivalry(agent.home)
        is_only_loss = state.get(state_keys.CALLS_LOST_UNTIL) == stop.replaced_at
        _end_rival(agent, stop.machine, has_worked=True)
        if is_only_loss:  # A report of no work then still lets the limits continue.
            redated = replace(stop, replaced_at=state.get(state_keys.CALLS_LOST_UNTIL))
            awaited = tuple(redated if each == stop else each for each in rivalry.awaited)
            save_rivalry(agent.home, replace(rivalry, awaited=awaited))


def _list_asked(agent: LocalPeer) -> list[AwaitedStop]:
    rivals = list_rivals(agent.home)
    awaited = load_rivalry(agent.home).awaited if rivals else ()
    return [stop for stop in awaited if stop.is_asked and stop.machine in rivals]


def _build_approval(host: LocalPeer, agent: LocalPeer, stop: AwaitedStop) -> Approval:
    name, machine = agent.name, stop.machine
    approval = build_approval(
        host,
        RIVAL_KIND,
        f"{name}/{machine}",
        f"{name} needs approval for each call, because {machine} may still run it",
        f"confirm that {machine} is off",
        content=[stop.term, load_salt(host)],
        agent=name,
    )
    notes = [f"approve ONLY if {machine} is off; if it is merely cut off, calls can be made twice"]
    effect = "then cover new requests again, and the calls that wait still need their approvals"
    if _has_daily_limit(agent):
        notes += [
            "rules with a daily limit stay used up for 24 hours after you approve, because"
            f" {machine} may have used them",
            f"if {machine} returns, that wait can end early, or restarts if it has worked since its"
            " last copy",
            f"other rules {effect}",
        ]
    else:
        notes.append(f"rules {effect}")
    notes.append(f"if you deny this, calls are held until {machine} returns or is revoked")
    return replace(approval, notes=tuple(notes))


def _has_daily_limit(agent: LocalPeer) -> bool:
    rules = (rule for each in load_agent_config(agent.home).connections for rule in each.allow)
    return any(isinstance(rule, Rule) and (rule.per_day or rule.summed_fields) for rule in rules)


class RivalApprovals(ApprovalKind):
    """The silent machines that keep the rules of this machine's agents from covering calls."""

    is_shared = True

    def list_approvals(self) -> Iterator[Approval]:
        """Yield the approval of each such machine and agent."""
        for agent in iter_hosted_agents(self.peer):
            yield from (_build_approval(self.peer, agent, stop) for stop in _list_asked(agent))

    def decide(self, approval: Approval) -> None:
        """Store the decision, and let rules cover new work if it is an approval.

        Raises:
            UsageError: The question has ended.
        """
        for agent in iter_hosted_agents(self.peer):
            for stop in _list_asked(agent):
                if _build_approval(self.peer, agent, stop).id == approval.id:
                    store_decision(self.peer, approval)
                    if approval.state == "approved":
                        _confirm_off(agent, stop)
                    request_update(self.peer)
                    return
        raise UsageError("this question no longer waits for a decision", "see `peer approve`")

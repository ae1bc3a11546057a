"""Decide whether anything keeps an agent from its next turn, and describe its state."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress

from peer.agents.definition.config import EVENT_SHARE, load_agent_config
from peer.agents.turns.hooks import TurnHooks
from peer.agents.turns.states import UNFINISHED_INPUT_STATES, apply_event
from peer.agents.turns.store import LINKED, Cause, TurnRecord, TurnStore
from peer.agents.turns.writers import Share, Writers
from peer.bus.mail.sender import find_message, load_readable_head
from peer.engines.prices import UNPRICED_RULE
from peer.home.agent_facts import (
    Guard,
    describe_absent_directory,
    find_host_folder,
    is_unconfined_agent,
)
from peer.home.clock import read_horizon_ms
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home_in, state_keys, statistics
from peer.home.storage.usage import RunUsage, UsageStore
from peer.home.text import format_count, format_usd, one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.outlets import announce_private_data
from peer.trust.policy import load_rights
from soma_protocol import DAY_MS, limits
from soma_protocol.errors import NotFoundError
from soma_protocol.page import ALL
from soma_protocol.peer_documents import AgentStatus

PAUSED_BY_USER = "its user has paused it"
_MOVING = "it is moving to"
_HELD_CALLS = "the calls that may wait for you; decide some with `peer approve`"
MAX_OPEN_CALLS = 50  # For each agent, so that it cannot bury its owner in approvals.
_RESTRICTED_SHARE = 0.5


def compute_daily_cost(peer: LocalPeer) -> tuple[int, int]:
    """Return the known cost and the charge of 24 hours' turns and tasks, in micro-USD."""
    usage = _sum_usage(peer, peer.clock.wall_ms() - DAY_MS)
    return usage.micro_usd, usage.charge


def _sum_usage(peer: LocalPeer, since_ms: int) -> RunUsage:
    """Return the usage of an agent's turns, and of its tasks on its host, since a time."""
    totals = [peer.home[UsageStore].sum_usage(since_ms)]
    with _open_task_runs(peer) as host:
        if host:
            totals.append(host.sum_agent_usage(peer.name, since_ms, read_horizon_ms(peer.clock)))
    return RunUsage._make(map(sum, zip(*totals, strict=True)))


def import_task_usage(peer: LocalPeer) -> None:
    """Add the cost of an agent's tasks to that of their requests. Requires a transaction."""
    with _open_task_runs(peer) as host:
        if host and (machine := get_authorization(peer).get_host(peer.name)):
            address, now_ms = peer.full_address(machine), peer.clock.wall_ms()
            peer.home[UsageStore].import_task_usage(host, address, peer.name, now_ms)


@contextmanager
def _open_task_runs(peer: LocalPeer) -> Iterator[UsageStore | None]:
    """Yield the runs of an agent's host, or None if the agent has never added a task there."""
    if peer.home[TurnStore].has_history("task") and (folder := find_host_folder(peer.folder)):
        with closing(open_home_in(folder)) as host:
            yield host[UsageStore]
    else:
        yield None


def compute_remaining_budget(peer: LocalPeer, *, is_restricted: bool = False) -> int:
    """Return how much the agent may still spend today, in millionths of a dollar.

    A turn that `is_restricted` must leave a part of each budget for the agent's own work.
    """
    share = _RESTRICTED_SHARE if is_restricted else 1
    budget = int(load_agent_config(peer.home).budget_micro_usd * share)
    remaining = budget - sum(compute_daily_cost(peer))
    return max(min([remaining, *_list_charter_remainders(peer, "money", share)]), 0)


def has_spare_budget(peer: LocalPeer) -> bool:
    """Return whether the budgets of money and of tokens leave room for a restricted turn."""
    tokens = _list_charter_remainders(peer, "tokens", _RESTRICTED_SHARE)
    return min([compute_remaining_budget(peer, is_restricted=True), *tokens]) > 0


def _list_charter_remainders(peer: LocalPeer, resource: str, share: float = 1) -> list[int]:
    """Return the unspent part of each of the charter's budgets of `tokens` or `money` per peer."""
    remainders = []
    for budget in get_authorization(peer).policy.get_budgets(resource):
        usage = _sum_usage(peer, peer.clock.wall_ms() - budget.window_ms)
        spent = usage.spent if resource == "money" else usage.tokens
        remainders.append(int(budget.amount * share) - spent)
    return remainders


def _find_exhausted_charter_budget(peer: LocalPeer) -> str:
    """Return which of the charter's budgets is used up, or ""."""
    for resource in ("money", "tokens"):
        if min(_list_charter_remainders(peer, resource), default=1) <= 0:
            return f"the charter's budget of {resource} is exhausted"
    return ""


def count_remaining_turns(peer: LocalPeer) -> int:
    """Return how many more turns the agent may take today."""
    turns = peer.home[TurnStore].list_turns_since(peer.clock.wall_ms() - DAY_MS)
    counted = sum(not (turn.is_postponed or turn.is_restricted) for turn in turns)
    return max(load_agent_config(peer.home).max_turns - counted, 0)


def list_due_causes(peer: LocalPeer) -> list[Cause]:
    """Return the pending inputs whose time has come and that no limit delays, oldest first."""
    now_ms = peer.clock.wall_ms()
    pending = peer.home[TurnStore].list_causes("pending")
    limited = {cause.subject for cause, _ in list_limited_events(peer)} if pending else set()
    return [cause for cause in pending if cause.due_at <= now_ms and cause.subject not in limited]


def list_limited_events(peer: LocalPeer) -> list[tuple[Cause, str]]:
    """Return the pending runs that wait for the events' share of a limit, with why (ROUTINE-8).

    An event here is the output of a condition, a file or a mail, because outsiders can cause any
    number of those. The share also covers their requests' reminders and children. The writer of a
    mail has a part of it (ORIGIN-4).
    """
    store = peer.home[TurnStore]
    pending = store.list_causes("pending")
    event_ids = store.select_event_requests(cause.request_id for cause in pending)
    running = store.get_running_turn() if event_ids else None
    events = [
        cause
        for cause in pending
        if cause.request_id in event_ids and _is_event(peer, cause)
        if not (running and cause.turn_id == running.id)
    ]
    if not events:
        return []
    turns = [turn for turn in _list_event_turns(peer) if not turn.is_postponed]
    writers = Writers(peer, event_ids | {turn.request_id for turn in turns})
    turn_writers = [writers.find(turn.request_id, turn.causes) for turn in turns]
    costs = [turn.micro_usd + turn.charge for turn in turns]
    command = f"peer agent add {peer.name}"
    shares = {
        f"its daily turns; raise them with `{command} --max-turns N`": Share(
            [(writer, 1) for writer in turn_writers], _count_remaining_event_turns(peer)
        ),
        f"its daily budget; raise it with `{command} --budget DOLLARS`": Share(
            [*zip(turn_writers, costs, strict=True)], _compute_event_budget(peer)
        ),
    }
    calls = _measure_event_calls(peer)

    def explain_wait(cause: Cause) -> str:
        # A continuation may end a held call.
        applied = shares if cause.journal_id else shares | {_HELD_CALLS: calls}
        writer = writers.find(cause.request_id, cause.subject)
        for limit, share in applied.items():
            if not share.remaining:
                return f"events have used their {EVENT_SHARE:.0%} of {limit}"
        for limit, share in applied.items():
            if share.is_used_by(writer):
                return f"one sender has used their part of {limit}"
        return ""

    return [(cause, reason) for cause in events if (reason := explain_wait(cause))]


def _is_event(peer: LocalPeer, cause: Cause) -> bool:
    """Return whether an input of an outsider's request is more than a member's own reply."""
    message = find_message(peer, cause.subject) if cause.kind in ("message", "alert") else None
    head = load_readable_head(message) if message else None
    return bool(cause.routine or (head and head.origin))


def _list_event_turns(peer: LocalPeer) -> list[TurnRecord]:
    store = peer.home[TurnStore]
    turns = store.list_turns_since(peer.clock.wall_ms() - DAY_MS)
    event_ids = store.select_event_requests(turn.request_id for turn in turns)
    return [turn for turn in turns if turn.request_id in event_ids]


def _count_remaining_event_turns(peer: LocalPeer) -> int:
    used = sum(not turn.is_postponed for turn in _list_event_turns(peer))
    allowed = max(int((used + count_remaining_turns(peer)) * EVENT_SHARE), 1)
    return max(allowed - used, 0)


def _compute_event_budget(peer: LocalPeer) -> int:
    """Return how much the turns for events may still spend today, in millionths of a dollar."""
    used = sum(turn.micro_usd + turn.charge for turn in _list_event_turns(peer))
    remaining = load_agent_config(peer.home).budget_micro_usd - sum(compute_daily_cost(peer))
    return max(int((used + remaining) * EVENT_SHARE) - used, 0)


def compute_turn_limits(peer: LocalPeer, turn: TurnRecord) -> tuple[int, int]:
    """Return the micro-USD that a turn may spend, and the turns left today for work of its kind."""
    micro_usd = compute_remaining_budget(peer, is_restricted=turn.is_restricted)
    if is_event_turn(peer, turn):
        return min(micro_usd, _compute_event_budget(peer)), _count_remaining_event_turns(peer)
    return micro_usd, count_remaining_turns(peer)


def has_room_for_event_call(peer: LocalPeer, turn: TurnRecord) -> bool:
    """Return whether a turn for an event may have a further call wait for the owner."""
    calls = _measure_event_calls(peer)
    writer = Writers(peer, [turn.request_id]).find(turn.request_id, turn.causes)
    return bool(calls.remaining) and not calls.is_used_by(writer)


def _measure_event_calls(peer: LocalPeer) -> Share:
    store = peer.home[TurnStore]
    ids = [cause.request_id for cause in store.list_causes("awaited") if cause.kind == "call"]
    event_ids = store.select_event_requests(ids)
    writers = Writers(peer, event_ids)
    uses = [(writers.find(request_id), 1) for request_id in ids if request_id in event_ids]
    return Share(uses, max(int(MAX_OPEN_CALLS * EVENT_SHARE) - len(uses), 0))


def is_below_event_share(peer: LocalPeer, request_ids: Sequence[str], limit: int) -> bool:
    """Return whether events may take a further place, given the request of each that is taken."""
    event_ids = peer.home[TurnStore].select_event_requests(request_ids)
    return sum(request_id in event_ids for request_id in request_ids) < limit * EVENT_SHARE


def is_event_turn(peer: LocalPeer, turn: TurnRecord) -> bool:
    """Return whether a turn is bound by the events' share. A person's reply to one is not."""
    store = peer.home[TurnStore]
    is_run = all(_is_event(peer, cause) for cause in store.list_inputs(turn.journal_id)[:1])
    return is_run and bool(store.select_event_requests([turn.request_id]))


def find_obstacle(peer: LocalPeer) -> str:
    """Return why the agent may not begin a turn now, with the fix, or "" (CAUSE-5).

    A halt is not considered, because it stops the whole tick.
    """
    state = peer.home.state
    config = load_agent_config(peer.home)
    if reason := _describe_pause(peer):
        return reason
    if absence := describe_absent_directory(peer.home):
        return f"{absence}; it continues when that is back"
    if state.has(state_keys.AGENT_UNFINISHED_UNDO):
        return f"an undo is unfinished; wait, or run `peer agent undo {peer.name}` again"
    if state.get(state_keys.AGENT_RETRY_AT) > peer.clock.wall_ms():
        return _describe_outage(peer)
    if reason := _find_exhausted_charter_budget(peer):
        return f"{reason}; wait, or have a steward raise it in the charter"
    if not compute_remaining_budget(peer):
        budget = format_usd(config.budget_micro_usd / 1e6)
        spent = f"it has spent its {budget} within 24 hours"
        if compute_daily_cost(peer)[1]:
            spent = f"it has reached its daily limit (without a price, {UNPRICED_RULE})"
        return f"{spent}; wait, or raise that with `peer agent add {peer.name} --budget DOLLARS`"
    if not count_remaining_turns(peer):
        turns = format_count(config.max_turns, "turn")
        return (
            f"it has taken {turns} within 24 hours; wait, or raise that with "
            f"`peer agent add {peer.name} --max-turns N`"
        )
    return ""


def is_owners_pause(reason: str) -> bool:
    """Return whether an agent's announced reason is a pause or a move, which are no trouble."""
    return reason.startswith((PAUSED_BY_USER, _MOVING))


def _describe_pause(peer: LocalPeer) -> str:
    state = peer.home.state
    if state.get(state_keys.PAUSE_REASON) == state_keys.RESTORE_PAUSE:
        return "it was restored from a backup; once the old machine is off, run `peer restore`"
    if machine := state.get(state_keys.HANDOVER_TO):
        member = get_authorization(peer).find_member(peer.name)
        is_standby = member and member.spare and member.spare.host == machine
        admission = "" if is_standby else ", and admit it"
        return (
            f"{_MOVING} {machine}; finish that there with `peer agent move {peer.name} DIR` "
            f"unless you have{admission}, or keep it with `peer agent resume {peer.name}`"
        )
    if state.get(state_keys.AGENT_PAUSED_AT):
        return PAUSED_BY_USER
    return ""


def _describe_outage(peer: LocalPeer) -> str:
    """Return why the runner was unavailable, or "" if it has worked since."""
    reason = peer.home.state.get(state_keys.AGENT_OUTAGE)
    return f"{reason}; it tries again by itself" if reason else ""


def _describe_awaited_work(cause: Cause) -> str:
    phrases = (hooks.awaited_work.get(cause.kind) for hooks in list_hooks(TurnHooks))
    return next(filter(None, phrases), "") if cause.state == "awaited" else ""


def _describe_work(peer: LocalPeer, causes: Sequence[Cause]) -> str:
    """Describe the agent's work without quoting any text, since all members read it (TEAM-1)."""
    turn = peer.home[TurnStore].get_running_turn()
    phrases = []
    for cause in causes:
        is_running = turn is not None and cause.turn_id == turn.id
        is_serving = is_running or cause.state == "waiting"
        if phrase := _describe_awaited_work(cause):
            phrases.append(phrase)
        elif cause.kind == LINKED and is_serving:
            phrases.append("answering a linked cluster")
        elif cause.routine and is_serving:
            phrases.append(f"running its routine {cause.routine}")
        elif cause.kind == "message" and cause.parent_turn is None and is_serving:
            with suppress(NotFoundError):
                message = peer.home.messages.get(cause.subject)
                phrases.append(f"handling a message from {peer.short_name(message.sender)}")
        elif (cause.kind, cause.state) == ("call", "awaited"):
            phrases.append("waiting for its owner's decision about a call")
        elif (cause.kind, cause.state) == ("silence", "awaited"):
            with suppress(NotFoundError):
                audience = peer.home.messages.get(cause.subject).recipient
                name = "the team" if audience == ALL else peer.short_name(audience)
                phrases.append(f"waiting for an answer from {name}")
    return ", ".join(dict.fromkeys(phrases))


def build_agent_status(peer: LocalPeer) -> AgentStatus:
    """Return the state of the local agent, as its heartbeat announces it."""
    store = peer.home[TurnStore]
    turn = store.get_last_turn()
    is_running = turn is not None and turn.outcome == "running"
    # A retry does not end an outage, or the state would alternate for as long as that lasts.
    reason = ("" if is_running else find_obstacle(peer)) or _describe_outage(peer)
    state = "busy" if is_running else "idle"
    config = load_agent_config(peer.home)
    causes = store.list_causes()
    running_id = turn.id if turn and is_running else 0
    mail = [
        cause
        for cause in store.list_causes(*UNFINISHED_INPUT_STATES)
        if cause.kind in ("message", "alert")
    ]
    failed_ids = {cause.request_id for cause in store.list_causes("failed", "held")}
    unassigned_count, failed_count = statistics.count_unassigned(peer.home.db, peer.address)
    leftover_count = len(store.list_leftover_steps(peer.address)) if failed_count else 0
    unassigned_count, failed_count = (
        unassigned_count - leftover_count,
        failed_count - leftover_count,
    )
    daily_cost, daily_charge = compute_daily_cost(peer)
    return AgentStatus(
        role=config.role,
        state="paused" if reason else state,
        reason=one_line(reason, limits.line_chars_max) or None,
        work=one_line(_describe_work(peer, causes), limits.line_chars_max) or None,
        task=next((cause.subject for cause in causes[::-1] if _describe_awaited_work(cause)), None),
        last_turn_at=None if turn is None else turn.started_at,
        last_turn_cost=0 if turn is None else turn.cost,
        daily_cost=daily_cost,
        has_unknown_cost=daily_charge > 0,
        open_requests=store.count_open_requests() + unassigned_count,
        failed_requests=len(failed_ids) + failed_count,
        waiting_messages=sum(not cause.is_served and cause.turn_id != running_id for cause in mail),
        open_questions=store.count_open_questions() if mail else 0,
        exports_insights=config.exports_insights,
        reads_linked_insights=config.reads_linked_insights,
        is_unconfined=is_unconfined_agent(peer.home),
        private_data=announce_private_data(peer.home, load_rights(peer.home, Guard.PRIVATE_DATA)),
        people=config.people or None,
        lead=config.lead,
    )


def pause_agent(peer: LocalPeer, requested_at_ms: int | None = None) -> None:
    """Keep the agent from taking turns. A running one is stopped, and repeated later.

    Args:
        peer: The agent.
        requested_at_ms: The Unix time of the owner's request, if that was made earlier.
    """
    now_ms = peer.clock.wall_ms()
    with peer.home.db.atomic(durable=True):
        latest_ms = max(peer.home.state.get(state_keys.AGENT_PAUSED_AT), requested_at_ms or now_ms)
        peer.home.state.put(state_keys.AGENT_PAUSED_AT, min(latest_ms, now_ms))


def resume_agent(peer: LocalPeer) -> int:
    """End a pause and a backoff. Retry the failed and held causes, and count them."""
    store = peer.home[TurnStore]
    with peer.home.db.atomic(durable=True):
        peer.home.state.put_all({state_keys.AGENT_PAUSED_AT: None, state_keys.AGENT_RETRY_AT: None})
        peer.home.state.delete(state_keys.AGENT_OUTAGE)  # The user may have removed its cause.
        causes = store.list_causes("failed", "held")
        for cause in causes:
            apply_event(peer, cause._replace(depth=0, failures=0, due_at=0), "retry")
    return len(causes)

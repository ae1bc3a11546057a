"""List the requests and tasks of all of a user's machines (REQUEST-4).

An agent of this machine is read from its database, and any other from its copy. A message that its
agent has not stored yet is a queued request too, or a machine that is off would hide work. An agent
sees its own requests, and the state of those that it has started.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Container, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial

from peer.agents.assignments.listings import is_visible
from peer.agents.assignments.steps import is_with_agent
from peer.agents.board_rows import KindName, RequestSummary, Wait, format_time
from peer.agents.peers import open_host
from peer.agents.request_summaries import (
    SummaryStore,
    get_title,
    summarize_assignment,
    summarize_requests,
)
from peer.agents.requests.kinds import Board, Selection, WorkKind
from peer.agents.requests.listings import add_listed_tasks
from peer.agents.requests.records import TeamRecords
from peer.agents.requests.relay import describe_orders
from peer.agents.runner.launcher import KILLED, find_dead_turn
from peer.agents.turns.causes import list_replies
from peer.agents.turns.limits import find_obstacle
from peer.agents.turns.new_mail import MAX_NEW_MESSAGES, find_joined_id, has_input, list_new_mail
from peer.agents.turns.outcomes import SILENCE
from peer.agents.turns.senders import find_approval_id
from peer.agents.turns.sight import load_callers_sight
from peer.agents.turns.states import FINISHED_STATES, RequestState
from peer.agents.turns.store import Request, TurnStore
from peer.bus.mail.assignments import Assignment, AssignmentStore, normalize
from peer.bus.mail.sender import find_message, load_readable_head
from peer.home.agent_facts import is_agent_home
from peer.home.extension_points import list_hooks
from peer.home.local_peer import LocalPeer
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.usage import RunUsage
from peer.home.text import one_line
from peer.trust.governance.authorization import get_authorization
from peer.trust.policy import build_classifier
from soma_protocol import canonical
from soma_protocol.errors import HomeError, NotFoundError, UsageError
from soma_protocol.records import replace

__all__ = ["Board", "RequestSummary", "Wait", "find_request", "load_board"]

MIN_PREFIX_CHARS = 4
_MAX_GENERATIONS = 24


def load_board(
    viewer: LocalPeer,
    *,
    agent: str = "",
    goal: str = "",
    kind: KindName | None = None,
    include_finished: bool = False,
) -> Board:
    """Return the requests and tasks that are open or have failed, oldest first.

    Args:
        viewer: The user's peer on this machine, or an agent.
        agent: The name of the only agent to list, or "".
        goal: The id of the only goal to list, or "".
        kind: The only kind to list, or None.
        include_finished: Whether to add those that are done or cancelled.
    """
    board = _list_work(viewer, Selection((), 0 if include_finished else None, agent), kind)
    selected = [
        request
        for request in board.requests
        if include_finished or request.state not in FINISHED_STATES
        if agent in ("", request.agent) and goal in ("", request.goal)
    ]
    return Board(sorted(selected, key=lambda request: request.created_at), board.gaps)


def find_request(viewer: LocalPeer, prefix: str) -> RequestSummary:
    """Return the request or task whose id, or that of one of its messages, begins with a prefix.

    If several agents have it, as they do a critical alert, an open one is preferred.

    Raises:
        NotFoundError: The viewer can see no such work.
        UsageError: The prefix is too short or ambiguous.
    """
    prefix = prefix.strip().lower()
    if len(prefix) < MIN_PREFIX_CHARS:
        raise UsageError(f"give at least {MIN_PREFIX_CHARS} characters of the request's ID")
    matches = _list_work(viewer, Selection((prefix,))).requests
    if len({request.id for request in matches}) > 1:
        raise UsageError(f"several requests begin with {prefix}", "give more of the ID")
    if not matches:
        raise NotFoundError(
            f"there is no request {one_line(prefix, 30)}", "see `peer request list --all`"
        )
    return min(matches, key=lambda request: request.state in FINISHED_STATES)


def _list_work(viewer: LocalPeer, selection: Selection, only: KindName | None = None) -> Board:
    """Return the selected work of all machines, with each agent's task under its request."""
    listers = {"request": list_requests} | {each.kind: each.list for each in list_hooks(WorkKind)}
    boards = [each(viewer, selection) for kind, each in listers.items() if only in (None, kind)]
    board = Board(
        [row for each in boards for row in each.requests],
        [gap for each in boards for gap in each.gaps],
    )
    rows, gaps = board if only == "request" else add_listed_tasks(viewer, board, selection)
    if any(row.kind != "request" and row.agent for row in rows):
        with _open_view(viewer) as view:
            rows = view.attach_to_requests(rows)
    task_ids = [row.id for row in rows if row.kind != "request"]
    if ordered_ids := viewer.home[SummaryStore].list_ordered_ids(task_ids):
        rows = [describe_orders(viewer, row) if row.id in ordered_ids else row for row in rows]
    return Board(rows, gaps)


def list_requests(viewer: LocalPeer, selection: Selection) -> Board:
    """Return the selected requests that the viewer may see."""
    with _open_view(viewer) as view:
        if selection.prefixes:
            rows = [row for each in selection.prefixes for row in _match_requests(view, each)]
        else:
            rows = _list_requests(view, include_finished=selection.since_ms is not None)
        gaps = [text for name, text in view.gaps.items() if selection.agent in ("", name)]
        return Board(view.complete(rows), gaps)


def _list_requests(view: _View, *, include_finished: bool) -> list[RequestSummary]:
    def select(peer: LocalPeer) -> list[str]:
        ids = peer.home[SummaryStore].list_ids(include_finished=include_finished)
        return [*ids, *view.list_joined_ids(peer.name)]

    requests = view.read_stored(select)
    assignments = view.read_assignments(
        AssignmentStore.list_all if include_finished else AssignmentStore.list_unsettled
    )
    if not include_finished:
        assignments = [each for each in assignments if not view.is_leftover(each)]
    unstored = list(view.list_unstored(requests))
    if include_finished:
        unstored += view.list_asked({each.id for each in (*requests, *unstored)})
    return view.merge(requests, unstored, assignments)


def _match_requests(view: _View, prefix: str) -> list[RequestSummary]:
    def select(peer: LocalPeer) -> list[str]:
        return peer.home[SummaryStore].match_ids(prefix) or view.list_joined_ids(peer.name, prefix)

    matches = view.read_stored(select)
    assignments = view.read_assignments(lambda store: store.list_matching(prefix))
    unstored = [] if matches else view.find_unstored(prefix)
    if not (matches or assignments or unstored):
        matches = view.read_stored(lambda peer: peer.home[SummaryStore].match_sending_ids(prefix))
    return view.merge(matches, unstored, assignments)


def find_holder(viewer: LocalPeer, request: RequestSummary) -> str:
    """Return the full address of a request's requester while no agent has it, and otherwise ""."""
    with _open_view(viewer) as view:
        assignments = view.read_assignments(lambda store: store.list_matching(request.id))
    holders = [each.requester for each in assignments if not is_with_agent(viewer, each)]
    # A teammate's listing can name any id, and must not divert the orders about another's request.
    return next((each for each in holders if viewer.short_name(each) == request.sender), "")


@contextmanager
def _open_view(viewer: LocalPeer) -> Iterator[_View]:
    with ExitStack() as stack:
        host = viewer
        if is_agent_home(viewer.home):
            with suppress(HomeError):  # It then knows only its own database.
                host = stack.enter_context(open_host(viewer))
        yield _View(viewer, stack.enter_context(closing(TeamRecords(host))))


class _View:
    """The requests that one peer may see.

    Attributes:
        gaps: A sentence for each agent whose records are missing, by its name.
    """

    def __init__(self, viewer: LocalPeer, records: TeamRecords) -> None:
        self._viewer = viewer
        self._records = records
        self._is_agent = is_agent_home(viewer.home)
        self._names = [name for name in records.agents if name != viewer.name]
        self._new_mail: dict[str, list[tuple[StoredMessage, str | None]]] = {}
        self.gaps: dict[str, str] = {}

    def read_stored(self, select: Callable[[LocalPeer], Sequence[str]]) -> list[RequestSummary]:
        """Return the visible ones among the requests whose ids a query selects in each agent."""
        viewer = self._viewer
        requests = []
        if self._is_agent:
            requests += summarize_requests(viewer, select(viewer), is_for_agent=True)
        for name in self._names:
            stored = self._records.read(name, partial(self._read_agent, select))
            if stored is None and not self._is_agent:
                self.gaps[name] = (
                    f"This machine has no readable records of {name}, so some of its requests may "
                    f"be missing; see `peer agent list`."
                )
            requests += stored or ()
        return requests

    def _read_agent(
        self, select: Callable[[LocalPeer], Sequence[str]], agent: LocalPeer
    ) -> list[RequestSummary]:
        joined_ids = self.list_joined_ids(agent.name)
        requests = [
            _anticipate_tick(agent, request, has_new_reply=request.id in joined_ids)
            for request in summarize_requests(agent, select(agent))
        ]
        if self._is_agent:
            started = [request for request in requests if request.sender == self._viewer.name]
            return [_hide_details(request) for request in started]
        return [self._name_approval(agent, request) for request in requests]

    def _name_approval(self, agent: LocalPeer, request: RequestSummary) -> RequestSummary:
        if all(wait.id for wait in request.waiting_for):
            return request
        approval_id = find_approval_id(self._records.host, agent, request.sender)
        waits = (replace(wait, id=wait.id or approval_id) for wait in request.waiting_for)
        return replace(request, waiting_for=tuple(waits))

    def read_assignments(
        self, select: Callable[[AssignmentStore], list[Assignment]]
    ) -> list[Assignment]:
        """Return the visible ones among the assignments that a query selects in each database."""
        viewer = self._viewer

        def read_own(agent: LocalPeer) -> list[Assignment]:
            selected = select(agent.home[AssignmentStore])
            return [normalize(each) for each in selected if each.requester == agent.address]

        selected = select(viewer.home[AssignmentStore])
        visible = {each.id: each for each in selected if is_visible(viewer, each)}
        for name in () if self._is_agent else self._names:
            visible |= {each.id: each for each in self._records.read(name, read_own) or ()}
        return list(visible.values())

    def is_leftover(self, assignment: Assignment) -> bool:
        """Return whether an agent's step has failed unassigned, and its parent has ended."""
        if assignment.state != "failed" or not assignment.parent:
            return False

        def check(agent: LocalPeer) -> bool:
            return assignment.id in agent.home[TurnStore].list_leftover_steps(agent.address)

        if self._is_agent:
            return check(self._viewer)
        name = self._viewer.short_name(assignment.requester)
        return name in self._names and bool(self._records.read(name, check))

    def merge(
        self,
        stored: Sequence[RequestSummary],
        unstored: Sequence[RequestSummary],
        assignments: Sequence[Assignment],
    ) -> list[RequestSummary]:
        """Return one row for each assigned request: its agent's, or else its requester's."""
        by_id = {each.id: each for each in assignments}
        requests = [request for request in unstored if request.id not in by_id]
        requests += [request for request in stored if _is_current(request, by_id.get(request.id))]
        for request_id in sorted(by_id.keys() - {request.id for request in requests}):
            assignment = by_id[request_id]
            name = self._viewer.short_name(assignment.assignee)
            query = partial(self._read_agent, partial(_select_one, request_id))
            rows = self._records.read(name, query) if name in self._names else None
            rows = [row for row in rows or () if _is_current(row, assignment)]
            requests += rows or [self._describe_assignment(assignment)]
        sight = load_callers_sight(self._viewer) if self._is_agent else None
        return [request for request in requests if sight is None or request.id in sight.ids]

    def _describe_assignment(self, assignment: Assignment) -> RequestSummary:
        """Return a request as its requester knows it. An answer overtakes its agent's report."""
        request = summarize_assignment(self._viewer, assignment)
        question = find_message(self._viewer, assignment.id) if request.state == "queued" else None
        if question and _derive_sent_state(self._viewer, question)[0] == "done":
            return replace(request, state="done", reason="")
        return request

    def list_unstored(self, stored: Sequence[RequestSummary]) -> Iterator[RequestSummary]:
        """Yield the messages to agents that are not requests in the records yet."""
        viewer = self._viewer
        known_ids = {request.id for request in stored}
        for request in stored:
            asked = [wait.id for wait in request.waiting_for if wait.kind == "request"]
            asked = [item_id for item_id in asked if item_id not in known_ids]
            may_read = not self._is_agent or request.agent == viewer.name
            if asked and may_read:
                describe = partial(self._describe_asked, asked)
                is_own = request.agent == viewer.name
                unstored = (
                    describe(viewer) if is_own else self._records.read(request.agent, describe)
                )
                yield from unstored or ()
        for name in self._names:
            mail = self._list_new_mail(name)
            yield from (self._describe_message(viewer, each) for each, joined in mail if not joined)

    def list_asked(self, known_ids: Container[str]) -> list[RequestSummary]:
        """Return an agent's other questions to agents, whose records are not on this machine."""
        viewer = self._viewer
        asked = viewer.home[TurnStore].list_history(SILENCE, "") if self._is_agent else []
        ids = [cause.subject for cause in asked if cause.subject not in known_ids]
        get_host = get_authorization(viewer).get_host
        return [each for each in self._describe_asked(ids, viewer) if get_host(each.agent)]

    def _describe_asked(self, ids: Sequence[str], sender: LocalPeer) -> list[RequestSummary]:
        questions = sender.home.messages.get_many(ids).values()
        return [
            self._describe_message(sender, question)
            for question in questions
            if not self._is_stored(sender.short_name(question.audience), question.id)
        ]

    def _is_stored(self, name: str, item_id: str) -> bool:
        return bool(self._records.read(name, partial(has_input, item_id)))

    def _list_new_mail(self, name: str) -> list[tuple[StoredMessage, str | None]]:
        """Return the user's messages that an agent lacks, each with the request that it joins."""
        if name not in self._new_mail and not self._is_agent:
            address = self._viewer.full_address(name)
            messages, is_cut = list_new_mail(self._viewer, address, partial(self._is_stored, name))
            if is_cut:
                gap = f"Only the last {MAX_NEW_MESSAGES} questions to {name} are listed."
                self.gaps.setdefault(name, gap)
            self._new_mail[name] = [
                (each, self._records.read(name, partial(find_joined_id, each))) for each in messages
            ]
        return self._new_mail.get(name, [])

    def list_joined_ids(self, name: str, prefix: str = "") -> list[str]:
        """Return the requests of an agent that a new reply joins, if its id has a prefix."""
        mail = self._list_new_mail(name)
        return [joined for message, joined in mail if joined and message.id.startswith(prefix)]

    def find_unstored(self, prefix: str) -> list[RequestSummary]:
        """Return the visible message to an agent whose id has a prefix, as a request."""

        def find(sender: LocalPeer) -> list[RequestSummary]:
            message = find_message(sender, prefix)
            if message is None or not message.is_local or message.kind not in ("question", "note"):
                return []
            name = sender.short_name(message.audience)
            is_request = not message.auto and get_authorization(self._viewer).get_host(name)
            return [self._describe_message(sender, message)] if is_request else []

        others = (self._records.read(name, find) for name in self._names if not self._is_agent)
        return find(self._viewer) or next(filter(None, others), [])

    def _describe_message(self, sender: LocalPeer, message: StoredMessage) -> RequestSummary:
        """Return a request of which only its sender's records are here."""
        name = sender.short_name(message.audience)
        body = canonical.decode(message.data).get("body") or {}
        state, reason = _derive_sent_state(sender, message)
        if state == "queued" and not reason:
            stored = self._records.read(name, lambda peer: [_find_stored(peer, message.id)])
            if stored and stored[0] and stored[0].cancelled_at:
                state = "cancelled"  # The cancellation has overtaken it.
            else:
                reason = f"{name} has not {'started it' if stored else 'answered'} yet"
        return RequestSummary(
            id=message.id,
            agent=name,
            holder=name,
            sender=message.from_person or sender.name,
            title=get_title(message),
            state=state,
            created_at=format_time(message.stored_at),
            updated_at=format_time(message.stored_at),
            parent=str(body.get("parent") or "") or None,
            reason=reason,
            goal=str(body.get("goal") or "") or None,
            priority=head.priority if (head := load_readable_head(message)) else 2,
            is_from_person=bool(message.from_person),
        )

    def complete(self, requests: Sequence[RequestSummary]) -> list[RequestSummary]:
        """Add the descendants' costs, the viewer's orders, and the reasons for queueing."""
        agents = {request.id: request.agent for request in requests}
        costs = {} if self._is_agent else self._list_descendant_usage(agents)
        ordered_ids = self._viewer.home[SummaryStore].list_ordered_ids(agents)
        queued = {request.agent for request in requests if request.state == "queued"}
        obstacles = {name: self._find_obstacle(name) for name in queued}
        completed = []
        for request in requests:
            changes: dict[str, object] = {}
            if request.id in costs:
                _, micro_usd, charge = map(sum, zip(*costs[request.id], strict=True))
                changes["cost"] = round(request.cost + micro_usd / 1e6, 6)
                changes["has_unknown_cost"] = request.has_unknown_cost or charge > 0
            # Any peer can name a parent, but only that request's agent can start a child for it.
            if request.parent and agents.get(request.parent, request.sender) != request.sender:
                changes["parent"] = None
            if request.state == "queued" and obstacles[request.agent]:
                changes["reason"] = obstacles[request.agent]
            if request.id in ordered_ids and request.state not in FINISHED_STATES:
                changes |= _apply_orders(self._viewer, request.id)
            completed.append(replace(request, **changes) if changes else request)
        return completed

    def attach_to_requests(self, rows: Sequence[RequestSummary]) -> list[RequestSummary]:
        """Give the tasks of agents their requests and goals, and hide those out of sight."""
        sight = load_callers_sight(self._viewer) if self._is_agent else None
        attached = []
        for row in rows:
            if row.kind == "request" or not row.agent or row.parent:
                attached.append(row)
            elif sight is None or row.id in sight.ids:
                find = partial(_find_awaiting_request, row)
                parent = (
                    find(self._viewer) if self._is_agent else self._records.read(row.agent, find)
                )
                goal = row.goal or (parent and str(parent.goal)) or None
                attached.append(replace(row, parent=str(parent.id), goal=goal) if parent else row)
        return attached

    def _list_descendant_usage(self, agents: dict[str, str]) -> dict[str, list[RunUsage]]:
        """Return the usage of each descendant of requests, given their agents by id."""
        agents = dict(agents)
        parents: dict[str, str] = {}
        own_costs: dict[str, RunUsage] = {}
        generation = list(agents)
        for _ in range(_MAX_GENERATIONS):
            children = [
                (name, *row)
                for name in (self._names if generation else ())
                for row in self._records.read(name, partial(_list_children, generation)) or ()
            ]
            generation = [child[1] for child in children if child[1] not in agents]
            for name, child_id, parent_id, requester, usage in children:
                agents.setdefault(child_id, name)
                if requester == self._viewer.full_address(agents[parent_id]):
                    parents[child_id], own_costs[child_id] = parent_id, usage
        totals: dict[str, list[RunUsage]] = {}
        for child_id, usage in own_costs.items():
            ancestors = [child_id]
            while (parent := parents.get(ancestors[-1])) and parent not in ancestors:
                ancestors.append(parent)
                totals.setdefault(parent, []).append(usage)
        return totals

    def _find_obstacle(self, name: str) -> str:
        """Return why an agent takes no turns, or ""."""
        host = self._records.host
        authorization = get_authorization(host)
        if authorization.get_halts_for(host.full_address(name)):
            return "a halt is in effect"
        if name == self._viewer.name:
            reason = find_obstacle(self._viewer)
        elif (machine := authorization.get_host(name)) == host.name:
            reason = self._records.read(name, find_obstacle) or ""
        elif (neighbour := host.home.neighbours.all().get(name)) is None:
            return ""
        elif neighbour.state in ("suspect", "dead"):
            reason = f"{machine} has stopped writing its heartbeat"
        else:
            reason = str(json.loads(neighbour.agent or "{}").get("reason") or "")
        if reason and build_classifier(self._viewer).is_kept_from_outlet(name):
            return f"{name} takes no turns"  # The reason may quote an error of its runner.
        return reason and f"{name} takes no turns: {reason}"


def _anticipate_tick(
    agent: LocalPeer, request: RequestSummary, *, has_new_reply: bool
) -> RequestSummary:
    """Return a request as queued if its agent's next tick is going to find it so."""
    if request.state == "running":
        if find_dead_turn(agent):
            return replace(request, state="queued", reason=f"its turn has ended: {KILLED}")
    elif has_new_reply:
        return replace(request, state="queued", reason=f"{agent.name} has yet to read your reply")
    return request


def _select_one(request_id: str, _agent: LocalPeer) -> list[str]:
    return [request_id]


def _is_current(request: RequestSummary, assignment: Assignment | None) -> bool:
    """Return whether a row is not that of an agent which has given its request back."""
    if assignment is None or request.state != "cancelled":
        return True
    return (
        assignment.assignee.partition("@")[0] == request.agent and assignment.state != "recalling"
    )


def _find_stored(agent: LocalPeer, request_id: str) -> Request | None:
    return agent.home[TurnStore].find_request(request_id)


def _find_awaiting_request(row: RequestSummary, agent: LocalPeer) -> Request | None:
    cause = agent.home[TurnStore].find_cause(row.kind, row.id)
    return _find_stored(agent, cause.request_id) if cause else None


def _list_children(ids: Sequence[str], agent: LocalPeer) -> list[tuple[str, str, str, RunUsage]]:
    return agent.home[SummaryStore].list_children(ids)


def _hide_details(request: RequestSummary) -> RequestSummary:
    """Return a request as its requester may see it: without the other agent's errors and calls."""
    waits = (
        Wait(wait.kind, "", wait.since, f"its own {wait.kind}") for wait in request.waiting_for
    )
    return replace(request, reason="", waiting_for=tuple(waits))


def _derive_sent_state(sender: LocalPeer, message: StoredMessage) -> tuple[RequestState, str]:
    """Return the state of a request and the reason for it, by the replies to its message."""
    if message.cancelled_at:
        return "cancelled", ""
    if message.state in ("dropped", "expired"):
        return "failed", "it was not delivered"
    if message.state == "held":
        return "queued", "a steward must approve it first"
    for reply in reversed(list_replies(sender, message)):
        head = load_readable_head(reply)
        if reply.author == message.audience and head and not (head.is_interim or reply.is_match):
            body = canonical.decode(reply.data).get("body") or {}
            if body.get("is_cancellation"):
                return "cancelled", ""
            is_notice = reply.auto and reply.kind == "note"
            return ("failed", "it has ended without an answer") if is_notice else ("done", "")
    return "queued", ""


def _apply_orders(viewer: LocalPeer, request_id: str) -> dict[str, object]:
    """Return the fields that the viewer's cancellation changes, since a copy may be older."""
    orders = viewer.home[TurnStore].list_orders(request_id)
    order = next((order for order in reversed(orders) if order.action == "cancel"), None)
    if order is None or order.result is None:
        return {"is_cancelling": True} if order else {}
    if json.loads(order.result).get("is_applied"):
        return {"state": "cancelled", "waiting_for": (), "reason": "", "is_cancelling": False}
    return {}

"""Arrange the board's requests for every interface: under parents, and by goal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from peer.agents.requests.board import RequestSummary
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.spending import describe_goal_costs
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.goals import list_goals

MAX_DEPTH = 12


class RequestNode(NamedTuple):
    """A request, with those of its children that are listed too."""

    request: RequestSummary
    children: Sequence[RequestNode] = ()

    def walk(self, depth: int = 0) -> Iterator[tuple[int, RequestSummary]]:
        """Yield it and its descendants with their depths, each before its children."""
        yield depth, self.request
        for child in self.children:
            yield from child.walk(depth + 1)

    @property
    def updated_at(self) -> str:
        """The time of the last progress of it or of a descendant."""
        return max(request.updated_at for _, request in self.walk())


class GoalGroup(NamedTuple):
    """The listed requests of one goal.

    Attributes:
        goal: Its ID, or "" for the requests without one.
        cost: A phrase for its recent cost, with that of requests that are not listed, or "".
    """

    goal: str
    nodes: Sequence[RequestNode]
    cost: str

    @property
    def request_count(self) -> int:
        """The number of its requests, including the children."""
        return sum(1 for node in self.nodes for _ in node.walk())

    @property
    def updated_at(self) -> str:
        """The time of their last progress, or "" if there is no request."""
        return max((node.updated_at for node in self.nodes), default="")


def nest_requests(requests: Sequence[RequestSummary]) -> list[RequestNode]:
    """Return trees that have each request once: those with a failure first, then by progress.

    A request is at the top if its parent is not listed. So is one that is deeper than `MAX_DEPTH`
    or in a cycle, which another machine could forge.
    """
    ids = {request.id for request in requests}
    children: dict[str | None, list[RequestSummary]] = {}
    for request in requests:
        children.setdefault(request.parent, []).append(request)
    placed: set[tuple[str, str]] = set()

    def place(candidates: Sequence[RequestSummary], depth: int) -> Iterator[RequestNode]:
        for request in candidates:
            if (request.agent, request.id) not in placed and depth <= MAX_DEPTH:
                placed.add((request.agent, request.id))
                yield RequestNode(request, [*place(children.get(request.id, ()), depth + 1)])

    nodes = [*place(sorted(requests, key=lambda request: request.parent in ids), 0)]
    return sorted(nodes, key=lambda node: (_has_failure(node), node.updated_at), reverse=True)


def _has_failure(node: RequestNode) -> bool:
    return any(request.state == "failed" for _, request in node.walk())


def group_by_goal(
    viewer: LocalPeer, requests: Sequence[RequestSummary], goals: Sequence[str] = ()
) -> list[GoalGroup]:
    """Return a group for each goal, with the requests without one last.

    Args:
        viewer: The peer that lists them.
        requests: The requests to group.
        goals: The IDs of goals that get a group even if they have no request.
    """
    groups: dict[str, list[RequestSummary]] = {goal: [] for goal in goals}
    for request in requests:
        groups.setdefault(request.goal or "", []).append(request)
    order = sorted(groups, key=lambda goal: (not goal, goal))
    costs = describe_goal_costs(viewer) if any(order) else {}
    return [GoalGroup(goal, nest_requests(groups[goal]), costs.get(goal, "")) for goal in order]


def load_goal_texts(host: LocalPeer) -> dict[str, str]:
    """Return the text of each of the charter's goals, by its ID."""
    charters = get_authorization(host).policy.charters
    return {goal["id"]: goal["text"] for goal in list_goals(charters)}

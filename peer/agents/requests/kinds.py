"""The interface through which the core lists, reads and orders both kinds of work (REQUEST-4).

A *request* is for one agent, and a *task* for any worker. Each kind keeps its own scheduler. The
*holder* of a request is its agent, or its requester until it is assigned. That of a task is its
submitter's machine. An extension's kind answers only for the work in this machine's databases;
the core carries its listings, reads and orders between machines.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from peer.agents.board_rows import KindName, Need, RequestSummary, Wait, format_time
from peer.agents.turns.states import RequestState
from peer.home.local_peer import LocalPeer
from soma_protocol.messages import Control, ControlAction, ControlResult

if TYPE_CHECKING:
    from peer.bus.mail.attachments import AttachmentSource
    from soma_protocol.messages import Source

__all__ = [
    "Board",
    "Need",
    "RequestState",
    "RequestSummary",
    "Selection",
    "Wait",
    "WorkKind",
    "WorkResult",
    "format_time",
]


class Selection(NamedTuple):
    """The work to list. By default, that is all that is open or has failed.

    Attributes:
        prefixes: If any, only the work whose id begins with one of them, in whichever state.
        since_ms: Also the work that has finished since this Unix time. A kind may return more.
        agent: The only agent whose gaps are of interest, or "".
    """

    prefixes: tuple[str, ...] = ()
    since_ms: int | None = None
    agent: str = ""


class Board(NamedTuple):
    """Some requests and tasks, with a sentence for each gap in this machine's knowledge."""

    requests: list[RequestSummary]
    gaps: list[str]

    def list_of_person(self, name: str) -> list[RequestSummary]:
        """Return the requests of an invited person, without those of a member with that name."""
        return [each for each in self.requests if each.is_from_person and each.sender == name]


class WorkResult(NamedTuple):
    """The end of a machine's work, for the work and the agent that wait for it.

    Attributes:
        state: `unmerged` is a result that the user has yet to merge or accept. Only `done` has the
            fields after `agent`.
        agent: The name of the agent that has started it, or "".
        authors: Its author, and all others who have influenced it. It is withheld without any.
        is_merged: Whether it has commits.
        is_final: Whether the user can no longer reject it.
    """

    state: Literal["open", "unmerged", "done", "failed", "cancelled"]
    agent: str
    text: str = ""
    files: Sequence[AttachmentSource] = ()
    authors: Sequence[Source] = ()
    is_merged: bool = False
    is_final: bool = False


class Reading(NamedTuple):
    """The untrusted output of `show`, `log` or `diff`, as text and as JSON.

    An agent also gets the `files` of its own work.
    """

    lines: Sequence[str]
    document: dict[str, Any]
    warnings: Sequence[str] = ()
    files: Sequence[AttachmentSource] = ()


class Order(NamedTuple):
    """An order about a request or a task.

    Attributes:
        request: The work as it was before.
        result: Its holder's reply, or None until that has come.
        message_id: The id of the `control`, or "" if none was needed.
        recipient: The name of the peer that has got it.
        later_ids: An agent's steps that have waited for the request, and are cancelled with it.
    """

    request: RequestSummary
    action: ControlAction
    result: ControlResult | None
    message_id: str = ""
    recipient: str = ""
    later_ids: tuple[str, ...] = ()


class WorkKind:
    """One kind of work. The argument `viewer` is the user's peer on this machine, or an agent."""

    kind: KindName = "request"

    def list(self, viewer: LocalPeer, selection: Selection) -> Board:
        """Return the selected work that the viewer may see, in any order."""
        raise NotImplementedError

    def read(self, viewer: LocalPeer, id: str, part: str, options: Mapping[str, Any]) -> Reading:
        """Return the `show`, `log` or `diff` of the work with a full id, given their options."""
        raise NotImplementedError

    def read_result(self, machine: LocalPeer, id: str) -> WorkResult | None:
        """Return the end of the work with a full id, or None if the machine itself lacks it."""
        return None

    def order(
        self,
        viewer: LocalPeer,
        row: RequestSummary,
        order: Control,
        in_transaction: Callable[[], None] = lambda: None,
    ) -> Order:
        """Give the order `cancel`, `retry`, `tell`, `answer` or `reject`, or raise `SomaError`.

        The work of a machine, unlike that of an agent, calls `in_transaction` with its change.
        """
        raise NotImplementedError

    def confirm(self, viewer: LocalPeer, id: str, action: str) -> ControlResult | None:
        """Return the outcome of an order that has returned none, or None while it is pending."""
        raise NotImplementedError

"""The contract between a gateway for remote clients and the extension that runs their tasks.

Neither side requires the other. A gateway offers tasks only if `GatewayHooks` has a subclass.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Literal, NamedTuple

from peer.home.local_peer import LocalPeer
from peer.home.storage import Home
from soma_protocol.errors import NotFoundError, UsageError

# These are the states of the Agent2Agent protocol.
TaskState = Literal[
    "SUBMITTED",
    "WORKING",
    "AUTH_REQUIRED",
    "INPUT_REQUIRED",
    "COMPLETED",
    "REJECTED",
    "FAILED",
    "CANCELED",
]
_NO_TASKS = "no extension on this machine runs tasks"


class ResultFile(NamedTuple):
    """A file of a task's result: its name, and its content or else the reason for omitting that."""

    name: str
    content: bytes | None = None
    omission: str = ""


class TaskReport(NamedTuple):
    """A task as a remote client may see it. Secrets are masked in the explanation and the result.

    Attributes:
        text: The client's request.
        state: The present state.
        explanation: The question, or the reason for the state, or "".
        changed_ms: The Unix time of the last change of state.
        result: The final text, if the state is `COMPLETED`.
        files: The files of that result.
    """

    text: str
    state: TaskState
    explanation: str
    changed_ms: int
    result: str = ""
    files: Sequence[ResultFile] = ()


class GatewayHooks:
    """The tasks of a gateway's client. Each method but `is_open` may raise `SomaError`."""

    def submit_task(
        self, peer: LocalPeer, member: str, text: str, key: str, earlier_ids: Sequence[str]
    ) -> str:
        """Submit a confined task once for each key, and return its ID.

        Args:
            peer: The gateway peer.
            member: The name of the member that is to run it.
            text: The request.
            key: The idempotency key.
            earlier_ids: The earlier tasks of the conversation. It gets the latest result of these.
        """
        raise UsageError(_NO_TASKS, "send a message instead")

    def is_open(self, home: Home, task_id: str) -> bool:
        """Return whether a task exists and has not finished."""
        return False

    def report_task(self, peer: LocalPeer, task_id: str, max_file_bytes: int) -> TaskReport:
        """Describe a task, with up to `max_file_bytes` of its files, or raise `NotFoundError`."""
        raise NotFoundError(_NO_TASKS)

    def continue_task(
        self,
        peer: LocalPeer,
        task_id: str,
        action: Literal["answer", "tell"],
        text: str,
        in_transaction: Callable[[], None],
    ) -> None:
        """Send an answer or a note to a task's agent, and call a function in that transaction."""
        raise NotFoundError(_NO_TASKS)

    def cancel_task(self, peer: LocalPeer, task_id: str, reason: str) -> None:
        """Cancel an unfinished task, unless that has been requested already."""
        raise NotFoundError(_NO_TASKS)

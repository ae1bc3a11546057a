"""The result of `assess_progress`."""

from __future__ import annotations

from typing import Literal

from peer.coding.tasks.wire.tasks import ReasonCode
from peer.home.text import JsonModel
from soma_protocol.records import record

ProgressState = Literal["progressing", "needs_user", "stalled", "unknown", "finished"]
AbsenceCode = Literal["silent", "halted", "removed", "fault", "not_joined", "not_worker"]
ProgressCode = Literal[
    ReasonCode,
    AbsenceCode,
    "approval",
    "baseline_failed",
    "budget",
    "commits_missing",
    "failover",  # A standby is expected to replace the coordinator.
    "moved",  # The task has a new coordinator, which has not reported to this machine.
    "no_tick",
    "no_worker",  # The available machines lack an engine, a method or a label.
    "other_cluster",
    "outage",
    "outdated",  # This machine lacks current information.
    "pool_empty",
    "postponed",
    "stopped_here",  # The local peer may not act.
    "unassigned",
    "unconfirmed",
    "unsent",
    "worker_dead",
]


@record
class Progress(JsonModel):
    """Whether a task continues without its user.

    Attributes:
        state: Only `progressing` and `finished` mean that all is well.
        code: The cause, for programs, or "".
        machine: The short name of the peer at which the cause lies, or "".
        reason: The cause as a clause without untrusted text, or "".
        remedy: The suggested steps, one on each line, or "".
        detail: A further explanation, or "". It is untrusted.
        predecessor: The id of the earlier task to which the cause applies, or "".
    """

    state: ProgressState
    code: ProgressCode = ""
    machine: str = ""
    reason: str = ""
    remedy: str = ""
    detail: str = ""
    predecessor: str = ""

    @property
    def is_troubled(self) -> bool:
        """Whether the task is stalled or may be. A move suggests neither."""
        return self.state in ("stalled", "unknown") and self.code != "moved"

    @property
    def explanation(self) -> str:
        """The reason with its detail, which is untrusted."""
        return ": ".join(filter(None, (self.reason, self.detail)))

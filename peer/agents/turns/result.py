"""The result of a runner, in its own module so that a turn's process starts quickly."""

from __future__ import annotations

from soma_protocol.records import record

CANCELLED = "its owner has cancelled it"


@record(kw_only=True)
class TurnResult:
    """The outcome of running a turn.

    Attributes:
        text: The runner's final text.
        error: The reason for a failure, or "" after a success.
        is_stopped: Whether a halt or a pause has caused the failure.
        is_killed: Whether its process has died without a result.
        is_unavailable: Whether the runner cannot work for now, for example at a usage limit.
        retry_at_ms: The wall-clock time at which it is available again, or 0 if that is unknown.
        remarks: Problems for the owner to fix. They follow the summary, but are in no answer.
    """

    text: str = ""
    error: str = ""
    is_stopped: bool = False
    is_killed: bool = False
    is_unavailable: bool = False
    retry_at_ms: int = 0
    remarks: tuple[str, ...] = ()

"""The outcome of one attempt at a task."""

from __future__ import annotations

from typing import Literal

from peer.coding.tasks.storage.rows import NO_METADATA, ResultMetadata
from peer.coding.tasks.wire.tasks import ReasonCode
from soma_protocol.records import record


@record(kw_only=True)
class AttemptOutcome:
    """The result of one attempt at a task, or the reason why there is none.

    Attributes:
        result: The result text.
        metadata: The result metadata.
        error: The error to show to the user, or empty after a success.
        reason_code: The code of that error, if the task is requeued.
        is_permanent: Whether a retry would not help.
        retry_at_ms: If set, the task is requeued for this Unix time and no failure is counted.
        question: The agent's question for the submitter, which takes the place of a result.
        ending: Whether the result was submitted (`finish`), is only an agent's last `message`, or
            comes from an agent that was `cut_off` while it worked.
    """

    result: str = ""
    metadata: ResultMetadata = NO_METADATA
    error: str = ""
    reason_code: ReasonCode = ""
    is_permanent: bool = False
    retry_at_ms: int | None = None
    question: str = ""
    ending: Literal["finish", "message", "cut_off"] = "finish"

"""The outcome of one attempt at a task."""

from __future__ import annotations

from soma_protocol.records import record


@record(kw_only=True)
class AttemptOutcome:
    """The result of one attempt at a task, or the reason why there is none.

    Attributes:
        result: The result text.
        metadata: The result metadata as a JSON object.
        error: The error to show to the user, or empty after a success.
        is_permanent: Whether a retry would not help.
        retry_at_ms: If set, the task is requeued for this Unix time and no failure is counted.
        question: The agent's question for the submitter, which takes the place of a result.
    """

    result: str = ""
    metadata: str = "{}"
    error: str = ""
    is_permanent: bool = False
    retry_at_ms: int | None = None
    question: str = ""

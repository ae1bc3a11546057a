"""What came of an attempt at a task."""

from __future__ import annotations

from soma_protocol.records import record


@record(kw_only=True)
class AttemptOutcome:
    """A result; or why there is none, in words for a person.

    `made`: more about the result, as JSON. `for_good`: trying again would not help. `rest_ms`: not
    before then, and no failed try: it was no fault of the attempt. `refused`: why the check of the
    task did not accept the result.
    """

    result: str = ""
    metadata: str = "{}"
    error: str = ""
    is_permanent: bool = False
    retry_at_ms: int | None = None
    rejection: str = ""

"""Take the lesson out of the last message of an agent that has not called the tool `finish`."""

from __future__ import annotations

import re

from peer.tasks.lifecycle.outcome import AttemptOutcome
from soma_protocol.records import replace

LESSON_PREFIX = "LESSON:"
_LESSON_LINE = re.compile(rf"[ *_`]{{0,4}}{LESSON_PREFIX}(?:\*\*|__)?\s*(.*)")
_MAX_TRAILING_LINES = 10  # A command's output includes whatever it logs before it exits.


def extract_lesson(outcome: AttemptOutcome) -> AttemptOutcome:
    """Move a line `LESSON: TEXT` near the end of a result into the metadata.

    The line stays in the result if there is nothing else.
    """
    lines = outcome.result.rstrip().split("\n")
    for index in reversed(range(len(lines))[-_MAX_TRAILING_LINES:]):
        if match := _LESSON_LINE.match(lines[index]):
            result = "\n".join(lines[:index] + lines[index + 1 :]).strip() or outcome.result
            metadata = replace(outcome.metadata, learned=match[1].strip())
            return replace(outcome, result=result, metadata=metadata)
    return outcome

"""Build the first prompt of an attempt that may continue the work of an unfinished session.

Another engine cannot resume that session. It gets the whole task, the same working directory, and
the last steps from the transcript.
"""

from __future__ import annotations

from itertools import takewhile

from peer.agents.base.transcript import TranscriptEntry, read_transcript, summarize_call
from peer.core.text import truncate
from peer.core.untrusted import UNTRUSTED_NOTICE, quote_untrusted
from peer.storage.tasks.rows import AgentRun
from peer.worker.attempt import Attempt
from peer.worker.prompt import INTERRUPTED, build_prompt, join_sections

_HANDOVER = (
    "Another session began this task and could not finish it. Its changes are in your working"
    " directory; check them, and continue from there. Its last messages and tool calls follow."
)
_TRANSCRIPT_BYTES = 1024 * 1024
_MAX_STEPS = 30
_MAX_MESSAGE_CHARS = 1_000


def build_opening_prompt(
    attempt: Attempt, earlier: list[AgentRun], resumed: AgentRun | None, *, has_tools: bool
) -> str:
    """Return the first prompt of a session. Call it before the session enters the transcript.

    Args:
        attempt: The attempt.
        earlier: The task's earlier runs, oldest first.
        resumed: The one of them that is resumed, or None if a new session starts.
        has_tools: Whether the agent can call the task tools.
    """
    if not earlier or earlier[-1].ended_at is not None:
        return build_prompt(attempt, resumed, has_tools=has_tools)
    entries, _ = read_transcript(attempt.folder, _TRANSCRIPT_BYTES)
    if resumed is None:
        prompt = build_prompt(attempt, None, has_tools=has_tools)
        return join_sections([prompt, *_describe_last_steps(entries)])
    last_run = takewhile(lambda entry: entry.kind != "session", reversed(entries))
    has_tokens = any(run.tokens for run in earlier if run.session_id == resumed.session_id)
    if has_tokens or any(entry.kind == "call" for entry in last_run):
        return build_prompt(attempt, resumed, has_tools=has_tools)
    # The model has never answered, so the program may not have saved the task.
    return join_sections([INTERRUPTED, build_prompt(attempt, None, has_tools=has_tools)])


def _describe_last_steps(entries: list[TranscriptEntry]) -> list[str]:
    steps = [
        summarize_call(entry) if entry.kind == "call" else truncate(entry.text, _MAX_MESSAGE_CHARS)
        for entry in entries
        if entry.kind in ("call", "message")
    ]
    text = "\n".join(steps[-_MAX_STEPS:])
    return [f"{_HANDOVER} {UNTRUSTED_NOTICE}\n{quote_untrusted(text)}"] if steps else []

"""Prepare a task's transcript for its page, and turn line comments into feedback.

A comment field is named `comment-KEY-POSITION` after the file's key and the position of the line in
its patch. The key depends on the file's content, so a comment never lands on another line.
"""

from __future__ import annotations

import re

from peer.extensions.code.api import Code
from peer.extensions.code.merging.diff import FileDiff
from peer.extensions.code.web.changes import index_files
from peer.extensions.code.web.patches import parse_patch
from peer.extensions.engines.base.transcript import parse_entries, read_transcript
from peer.extensions.tasks.formatting.findings import escape_path
from peer.extensions.tasks.transfer.attempt_logs import load_preview
from peer.extensions.tasks.views.models import TaskSummary
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Form, require_form_text
from peer.kernel.base.text import Row, one_line
from peer.kernel.base.untrusted import quote_untrusted
from soma_protocol.errors import UsageError

MAX_TRANSCRIPT_BYTES = 400_000
_COMMENT_FIELD = re.compile(r"comment-([0-9a-f]+)-([0-9]{1,9})")


def build_transcript(task: TaskSummary) -> Row:
    """Return a task's latest transcript `steps`, in which each tool call has its result."""
    entries, is_truncated = read_transcript(task.details["folder"], MAX_TRANSCRIPT_BYTES)
    if preview := load_preview(task.details["folder"]):
        entries += parse_entries(preview.transcript.encode().splitlines())
    steps: list[Row] = []
    open_calls: dict[str, Row] = {}
    for entry in entries:
        if entry.kind in ("result", "error"):
            if call := open_calls.pop(entry.call_id, None):
                call["result"] = entry
        elif entry.kind == "message" and steps and steps[-1]["kind"] == "message":
            steps[-1]["text"] += f"\n{entry.text}"
        elif entry.kind == "call" and entry.call_id in open_calls:
            open_calls[entry.call_id].update(entry._asdict())  # The engine repeated the call.
        else:
            if entry.kind == "session":
                open_calls.clear()  # An engine may use the same IDs in each session.
            steps.append(entry._asdict() | {"result": None})
            if entry.kind == "call":
                open_calls[entry.call_id] = steps[-1]
    return {"steps": steps, "is_truncated": is_truncated}


def join_typed_text(form: Form) -> str:
    """Return a form's text, comments and commit messages, for showing them again after an error."""
    return "\n\n".join(
        text for name, text in form.items() if name.startswith(("text", "comment-", "message-"))
    ).strip()


def compose_feedback(peer: Peer, task_id: str, form: Form) -> str:
    """Combine the review form's text and line comments into one message for the agent.

    Raises:
        UsageError: The form is empty, or its comments belong to another version of the change.
    """
    comments = [
        (field[1], int(field[2]), text.replace("\r\n", "\n").strip())
        for name, text in form.items()
        if (field := _COMMENT_FIELD.fullmatch(name)) and text.strip()
    ]
    if not comments:
        return require_form_text(form)
    diff = Code(peer).task_diff(task_id, is_review=False)
    if form.get("commit") != (diff.commit or ""):
        raise UsageError("the task has changed since the page was loaded; review it again")
    paragraphs = [require_form_text(form) if form.get("text", "").strip() else "See the comments."]
    files = index_files(diff.files)
    paragraphs += [
        f"{_quote_line(files.get(key), position)}\n{text}" for key, position, text in comments
    ]
    return "\n\n".join(paragraphs)


def _quote_line(file: FileDiff | None, position: int) -> str:
    """Introduce a comment. The path and the code are quoted, because they are untrusted."""
    lines = parse_patch(file.patch) if file else []
    if file is None or position >= len(lines) or lines[position].kind == "gap":
        raise UsageError("a comment names a line that is not in the change; reload the page")
    line = lines[position]
    location = f"{escape_path(file.path)}:{line.new_number or line.old_number}"
    subject = "removed line" if line.kind == "removed" else "line"
    quotation = quote_untrusted(f"{location}: {one_line(line.text, 200)}")
    return f"Comment on this {subject}:\n{quotation}"

"""Prepare a task's diff and transcript for its page, and turn line comments into feedback.

A comment field is named `comment-FILE-LINE` after the positions of the file in the diff and of the
line in its patch. The form also names the commit, so a comment never lands on another line.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice
from typing import NamedTuple

from peer.agents.base.transcript import read_transcript
from peer.api.peer import Peer
from peer.core.text import Row, one_line
from peer.core.untrusted import quote_untrusted
from peer.formatting.diff import describe_file_change, escape_path, summarize_diff
from peer.formatting.output import sanitize_text
from peer.tasks.merging.diff import TaskDiff
from peer.views.models import TaskSummary
from peer.web.highlight import highlight_snippets
from peer.web.models import Form, require_form_text
from soma_protocol.errors import NotFoundError, SomaError, UsageError

MAX_SHOWN_FILES = 300
MAX_LINES_PER_FILE = 1_500
MAX_LINES_PER_PAGE = 6_000
MAX_TRANSCRIPT_BYTES = 400_000
_HUNK_HEADER = re.compile(r"@@ -(\d+)(?:,\d+)? \+(\d+)")
_COMMENT_FIELD = re.compile(r"comment-([0-9]{1,9})-([0-9]{1,9})")
_LINE_KINDS = {"+": "added", "-": "removed", " ": "context"}


class DiffLine(NamedTuple):
    """One line of a patch.

    Attributes:
        kind: `added`, `removed`, `context`, or `hunk` for a header or remark of git.
        old_number: The line's number before the change, or 0 if it has none.
        new_number: The line's number after the change, or 0 if it has none.
        text: The content, with control and invisible characters as visible codes.
    """

    kind: str
    old_number: int
    new_number: int
    text: str


def build_changes(peer: Peer, task_id: str) -> Row | None:
    """Return the template values of a task's diff, or None if the task has no commits.

    If `task_id` is empty, the diff is that of all tasks that are ready to merge.
    """
    try:
        diff = peer.task_diff(task_id, is_review=False)
    except NotFoundError:
        return None
    except SomaError as error:
        return {"error": str(error), "commit": ""}
    files: list[Row] = []
    remaining_lines = MAX_LINES_PER_PAGE
    for file in diff.files[:MAX_SHOWN_FILES]:
        lines = list(islice(_parse_patch(file.patch), min(remaining_lines, MAX_LINES_PER_FILE)))
        remaining_lines -= len(lines)
        files.append(
            {
                "diff": file,
                "path": escape_path(file.path),
                "facts": describe_file_change(file),
                "lines": lines,
                "hidden_lines": file.patch.count("\n") - len(lines),
            }
        )
    _add_tokens(files)
    return {
        "error": "",
        "commit": diff.commit or "",
        "summary": summarize_diff(diff),
        "files": files,
        "hidden_files": len(diff.files) - len(files),
    }


def _parse_patch(patch: str) -> Iterator[DiffLine]:
    old_number = new_number = 0
    for line in patch.split("\n")[:-1]:
        if header := _HUNK_HEADER.match(line):
            old_number = int(header[1])
            new_number = int(header[2])
        kind = _LINE_KINDS.get(line[:1], "hunk")
        is_old = kind in ("removed", "context")
        is_new = kind in ("added", "context")
        text = sanitize_text(line if kind == "hunk" else line[1:])
        yield DiffLine(kind, old_number if is_old else 0, new_number if is_new else 0, text)
        old_number += is_old
        new_number += is_new


def _add_tokens(files: list[Row]) -> None:
    """Give each file its `tokens` by line position.

    Each side of each hunk is highlighted by itself, so an unclosed string affects nothing else.
    """
    sides: list[tuple[Row, list[int]]] = []
    for file in files:
        file["tokens"] = {}
        old_side: list[int] = []
        new_side: list[int] = []
        for position, line in enumerate(file["lines"]):
            if line.kind == "hunk":
                old_side = []
                new_side = []
                sides += [(file, old_side), (file, new_side)]
                file["tokens"][position] = [("", line.text)]
            if line.old_number:
                old_side.append(position)
            if line.new_number:
                new_side.append(position)
    snippets = tuple(
        (file["path"], tuple(file["lines"][position].text for position in positions))
        for file, positions in sides
    )
    for (file, positions), rows in zip(sides, highlight_snippets(snippets), strict=True):
        file["tokens"].update(zip(positions, rows, strict=True))


def build_transcript(task: TaskSummary) -> Row:
    """Return a task's latest transcript `steps`, in which each tool call has its result."""
    entries, is_truncated = read_transcript(task.details["folder"], MAX_TRANSCRIPT_BYTES)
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
    """Return a form's text and line comments, for showing them again after an error."""
    return "\n\n".join(
        text for name, text in form.items() if name == "text" or _COMMENT_FIELD.fullmatch(name)
    ).strip()


def compose_feedback(peer: Peer, task_id: str, form: Form) -> str:
    """Combine the review form's text and line comments into one message for the agent.

    Raises:
        UsageError: The form is empty, or its comments belong to another version of the change.
    """
    comments = sorted(
        (int(field[1]), int(field[2]), text.replace("\r\n", "\n").strip())
        for name, text in form.items()
        if (field := _COMMENT_FIELD.fullmatch(name)) and text.strip()
    )
    if not comments:
        return require_form_text(form)
    diff = peer.task_diff(task_id, is_review=False)
    if form.get("commit") != (diff.commit or ""):
        raise UsageError("the task has changed since the page was loaded; review it again")
    paragraphs = [require_form_text(form) if form.get("text", "").strip() else "See the comments."]
    paragraphs += [
        f"{_quote_line(diff, file_position, line_position)}\n{text}"
        for file_position, line_position, text in comments
    ]
    return "\n\n".join(paragraphs)


def _quote_line(diff: TaskDiff, file_position: int, line_position: int) -> str:
    """Introduce a comment. The path and the code are quoted, because they are untrusted."""
    patch = diff.files[file_position].patch if file_position < len(diff.files) else ""
    line = next(islice(_parse_patch(patch), line_position, None), None)
    if line is None or line.kind == "hunk":
        raise UsageError("a comment names a line that is not in the change; reload the page")
    location = f"{escape_path(diff.files[file_position].path)}:{line.new_number or line.old_number}"
    subject = "removed line" if line.kind == "removed" else "line"
    quotation = quote_untrusted(f"{location}: {one_line(line.text, 200)}")
    return f"Comment on this {subject}:\n{quotation}"

"""Add the review of a task's change to its page, and turn line comments into feedback.

A comment field is named `comment-KEY-POSITION` after the file's key and the position of the line in
its patch. The key depends on the file's content, so a comment never lands on another line.
"""

from __future__ import annotations

import re

from peer.extensions.code.merging.diff import FileDiff, read_task_diff
from peer.extensions.code.web import decisions, merging
from peer.extensions.code.web.changes import build_changes, index_files
from peer.extensions.code.web.patches import parse_patch
from peer.extensions.tasks.formatting.findings import escape_path
from peer.extensions.tasks.operations.task import get_task
from peer.extensions.tasks.storage.store import TaskStore
from peer.extensions.tasks.views.models import TaskSummary
from peer.extensions.tasks.web import tasks
from peer.interfaces.api.peer import Peer
from peer.interfaces.web.models import Form, FormResult, Page, PageRequest, require_form_text
from peer.kernel.base.text import Row, one_line
from peer.kernel.base.untrusted import quote_untrusted
from soma_protocol.errors import UsageError

_COMMENT_FIELD = re.compile(r"comment-([0-9a-f]+)-([0-9]{1,9})")


def build_review_page(peer: Peer, request: PageRequest) -> Page:
    """Build the page of one task, together with its check, its findings and its diff."""
    result_id = tasks.identify_result(peer, request.path["id"])
    task = get_task(peer.local, request.path["id"], for_review=True)
    page = tasks.describe_task(peer, task, result_id)
    is_being_merged = merging.is_being_merged(peer, task.id)
    buttons = () if is_being_merged else page.values["buttons"]
    merge = _plan_merge(peer, task) if "merge" in buttons else None
    changes = build_changes(peer, {"task": task.id})
    result = decisions.describe_result(peer, task, changes)
    if result["error"]:  # Code that the page cannot show cannot be approved on it.
        buttons = tuple(action for action in buttons if action not in ("accept", "merge"))
    elif "merge" in buttons:  # The page has inspected the result, unlike the stored state.
        others = (action for action in buttons if action != "accept")
        buttons = (*["accept"] * result["needs_acceptance"], *others)
    return page._replace(template="task_review.html").with_values(
        result=result,
        merge=merge,
        changes=changes,
        buttons=buttons,
        is_being_merged=is_being_merged,
    )


def _plan_merge(peer: Peer, task: TaskSummary) -> Row:
    """Return the form value that merges a task and the `predecessors` in it, or an `error`."""
    try:
        selected, selection = merging.select_mergeable_tasks(peer, [task.id])
    except UsageError as error:
        return {"error": str(error), "selection": "", "predecessors": []}
    return {
        "error": "",
        "selection": selection,
        "predecessors": [other for other in selected if other.id != task.id],
    }


def control_task(peer: Peer, form: Form, id: str, action: str) -> FormResult:
    """Handle a task's form like `tasks.control_task`, with its line comments and its findings."""
    if merging.is_being_merged(peer, peer.home[TaskStore].get(id).id):
        raise UsageError(f"task {id[:8]} is being merged; wait until that has ended")
    if action == "reject":
        form = {**form, "text": compose_feedback(peer, id, form)}
    return tasks.control_task(peer, form, id, action, decisions.accept_result)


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
    diff = read_task_diff(peer.local, peer.home[TaskStore].get(task_id))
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

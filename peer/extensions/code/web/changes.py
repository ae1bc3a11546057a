"""Prepare a diff for the review pages, and serve the parts of it that load on demand.

Every changed file is listed. A large file starts unloaded and uses none of the page's budget, so it
cannot displace another file. Requests, comments and viewed marks name a file by a key that depends
on its content; a key is looked up in the change, so no other file of the repository can be read.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from itertools import groupby

from peer.extensions.code.merging.diff import FileDiff, TaskDiff, read_task_diff, read_unmerged_diff
from peer.extensions.code.merging.hidden_content import IMAGE_SIGNATURE, MAX_IMAGE_BYTES
from peer.extensions.code.merging.merge import select_tasks
from peer.extensions.code.views.diff import describe_file_change
from peer.extensions.code.web.patches import DiffLine, mark_changed_words, parse_patch
from peer.extensions.tasks.formatting.findings import escape_path
from peer.extensions.tasks.repository.repositories import open_mirror
from peer.extensions.tasks.storage.merge_queues import MergeQueueStore
from peer.extensions.tasks.storage.store import TaskStore
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import sanitize_text
from peer.interfaces.web.models import Page, PageRequest
from peer.kernel.base.text import Row
from soma_protocol.errors import NotFoundError, SomaError, UsageError

MAX_LINES_PER_FILE = 600  # Larger patches load on demand.
MAX_LINES_PER_PAGE = 4_000
MAX_LINES_PER_REQUEST = 2_000
MAX_FILE_BYTES = 16 << 20
MAX_PREVIEWED_FILES = 30
EXPANDED_LINES = 20
_CHARS_PER_LINE = 100  # A longer line counts as several.


def _read_diff(peer: Peer, scope: Mapping[str, str]) -> TaskDiff:
    if "task" in scope:
        return read_task_diff(peer.local, peer.home[TaskStore].get(scope["task"]))
    tasks, _ = select_tasks(peer.local, scope.get("tasks", "").split(), everywhere=True)
    return read_unmerged_diff(peer.local, tasks)


def build_changes(peer: Peer, scope: Mapping[str, str]) -> Row | None:
    """Return the template values of a diff, or None if its task has no commits.

    Args:
        peer: The local peer.
        scope: The ID of one `task`, or the space-separated IDs of the `tasks` to merge together.
    """
    try:
        diff = _read_diff(peer, scope)
    except NotFoundError:
        return None
    except SomaError as error:
        return {"error": str(error), "commit": "", "version": "error", "files": [], "diff": None}
    files = lay_out_files(diff.files)
    _add_blocks(files)
    for row in [row for row in files if row["diff"].is_binary][:MAX_PREVIEWED_FILES]:
        blobs = _get_blobs(row["diff"])
        row["previews"] = {side: bool(_read_image(peer, diff, blobs[side])) for side in blobs}
    return {
        "error": "",
        "commit": diff.commit or "",
        "version": _hash_value([scope, *(file["key"] for file in files)]),
        "scope": scope,
        "diff": diff,
        "files": files,
        "added": sum(file.added for file in diff.files),
        "removed": sum(file.removed for file in diff.files),
    }


def lay_out_files(files: Sequence[FileDiff]) -> list[Row]:
    """Return each file's template values. The smallest patches get their `lines` at once."""
    rows = [_describe_file(key, file) for key, file in index_files(files).items()]
    rows.sort(key=lambda row: row["path"].split("/")[:-1])  # The list names a directory once.
    remaining_lines = MAX_LINES_PER_PAGE
    for row in sorted(rows, key=lambda row: _measure_patch(row["diff"])):
        size = _measure_patch(row["diff"])
        if size > min(remaining_lines, MAX_LINES_PER_FILE):
            row["next_position"] = 0
        else:
            row["lines"] = _number_lines(parse_patch(row["diff"].patch))
            remaining_lines -= size
    return rows


def index_files(files: Sequence[FileDiff]) -> dict[str, FileDiff]:
    """Return files by a key that changes with their path, type or content."""
    indexed: dict[str, FileDiff] = {}
    for file in files:
        key = _hash_value((file.path, file.old_path, file.new_type, file.old_blob, file.new_blob))
        while key in indexed:  # Two repositories can have the same change.
            key = _hash_value(key)
        indexed[key] = file
    return indexed


def _hash_value(value: object) -> str:
    return hashlib.sha256(ascii(value).encode()).hexdigest()[:32]


def _measure_patch(file: FileDiff) -> int:
    return max(file.patch.count("\n"), len(file.patch) // _CHARS_PER_LINE)


def _describe_file(key: str, file: FileDiff) -> Row:
    return {
        "key": key,
        "diff": file,
        "path": escape_path(file.path),
        "facts": describe_file_change(file),
        "lines": [],
        "previews": {},
        "next_position": None,
        "expanded_lines": EXPANDED_LINES,
    }


def _number_lines(lines: Sequence[DiffLine], start: int = 0) -> list[Row]:
    return [line._asdict() | {"position": position} for position, line in enumerate(lines, start)]


def _add_blocks(files: Sequence[Row]) -> None:
    """Group each file's lines into `blocks` of changed or unchanged lines, and mark words."""
    for file in files:
        groups = groupby(file["lines"], lambda line: line["kind"] in ("added", "removed"))
        file["blocks"] = [(is_changed, list(group)) for is_changed, group in groups]
        for _, block in file["blocks"]:
            removed = [line for line in block if line["kind"] == "removed"]
            for old, new in zip(removed, block[len(removed) :], strict=False):
                old["parts"], new["parts"] = mark_changed_words(old["text"], new["text"])


def build_lines_fragment(peer: Peer, request: PageRequest) -> Page:
    """Build the HTML that replaces a gap in the diff of the file whose key is the path's `id`.

    The query has the scope of `build_changes`, and either the `position` at which the
    patch continues, or a gap's `start` and `length` with the direction in which to `expand` it.

    Raises:
        NotFoundError: The change has no such file.
        UsageError: The query names no part of that file.
    """
    query = request.query
    key = request.path["id"]
    diff = _read_diff(peer, query)
    file = index_files(diff.files).get(key)
    if file is None:
        raise NotFoundError("this version of the file is not in the change; reload the page")
    row = _describe_file(key, file)
    lines = parse_patch(file.patch)
    if "expand" in query:
        content = _read_new_lines(peer, diff, file)
        start = _read_number(query, "start")
        length = _read_number(query, "length") or None
        lines = expand_gap(lines, content, start, length, query["expand"])
        row["lines"] = [line._asdict() | {"position": None} for line in lines]
    else:
        start = _read_number(query, "position")
        end = start + MAX_LINES_PER_REQUEST
        row["lines"] = _number_lines(lines[start:end], start)
        row["next_position"] = end if end < len(lines) else None
    _add_blocks([row])
    return Page("diff_lines.html", "", "", {"file": row, "action_items": []})


def _read_number(query: Mapping[str, str], name: str) -> int:
    if not re.fullmatch("[0-9]{1,9}", query.get(name, "")):
        raise UsageError(f"the parameter {name} is not a number; reload the page")
    return int(query[name])


def read_preview(peer: Peer, scope: Mapping[str, str], key: str, side: str) -> tuple[bytes, str]:
    """Return the content and media type of a file's version `before` or `after` a change.

    Raises:
        NotFoundError: The change has no such version, or it is too large or not a raster image.
    """
    diff = _read_diff(peer, scope)
    file = index_files(diff.files).get(key)
    blob = _get_blobs(file).get(side) if file else None
    if blob and (image := _read_image(peer, diff, blob)):
        return image
    raise NotFoundError("the change has no such image; reload the page")


def _get_blobs(file: FileDiff) -> dict[str, str]:
    blobs = {"before": file.old_blob, "after": file.new_blob}
    return {side: blob for side, blob in blobs.items() if blob}


def _read_image(peer: Peer, diff: TaskDiff, blob: str) -> tuple[bytes, str] | None:
    content = _read_blob(peer, diff, blob, MAX_IMAGE_BYTES) or b""
    signature = IMAGE_SIGNATURE.match(content)
    return (content, f"image/{signature.lastgroup}") if signature else None


def _read_blob(peer: Peer, diff: TaskDiff, blob: str, max_bytes: int) -> bytes | None:
    for queue_id in {peer.home[TaskStore].get(task_id).code.queue for task_id in diff.tasks}:
        git = open_mirror(peer.local, peer.home[MergeQueueStore].get(queue_id)).git
        output = git.run_bounded("cat-file", "blob", blob, max_bytes=max_bytes)
        if not output.error:
            return output.stdout
    return None


def _read_new_lines(peer: Peer, diff: TaskDiff, file: FileDiff) -> list[str]:
    if (content := _read_blob(peer, diff, file.new_blob, MAX_FILE_BYTES)) is not None:
        return content.decode(errors="backslashreplace").removesuffix("\n").split("\n")
    raise NotFoundError("the file is deleted or too large to expand; read it with git")


def expand_gap(
    patch: Sequence[DiffLine],
    content: Sequence[str],
    start: int,
    length: int | None,
    direction: str,
) -> list[DiffLine]:
    """Return some unchanged lines, together with the gap that remains.

    Args:
        patch: The lines of a file's patch.
        content: The lines of the file after the change.
        start: The number of the first hidden line.
        length: The number of hidden lines, or None for the rest of the file.
        direction: `down` from the first hidden line, `up` from the last, or `all`.

    Raises:
        UsageError: The lines are not within one gap of the patch.
    """
    file_end = len(content) + 1
    end = file_end if length is None else start + length
    for gap in patch:
        gap_end = file_end if gap.length is None else gap.new_number + gap.length
        if gap.kind == "gap" and gap.new_number <= start <= end <= gap_end:
            break
    else:
        raise UsageError("these lines are not hidden in the change; reload the page")
    count = min(end - start, MAX_LINES_PER_REQUEST if direction == "all" else EXPANDED_LINES)
    first = end - count if direction == "up" else start
    shift = gap.old_number - gap.new_number
    lines = [
        DiffLine("context", number + shift, number, sanitize_text(content[number - 1]))
        for number in range(first, first + count)
    ]
    if count == end - start:
        return lines
    rest = start if direction == "up" else start + count
    remainder = DiffLine("gap", rest + shift, rest, "", length and length - count)
    return [remainder, *lines] if direction == "up" else [*lines, remainder]

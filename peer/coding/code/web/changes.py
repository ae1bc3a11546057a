"""Prepare a diff for the review pages, and serve its images.

Every changed file is listed. The smallest patches are shown first, so a large one cannot displace
them. A request names a file by a key that is looked up in the change, so no other file of the
repository can be read.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence

from peer.coding.code.merging.diff import FileDiff, TaskDiff, read_task_diff, read_unmerged_diff
from peer.coding.code.merging.hidden_content import IMAGE_SIGNATURE, MAX_IMAGE_BYTES
from peer.coding.code.merging.merge import select_tasks
from peer.coding.code.views.diff import describe_file_change
from peer.coding.tasks.formatting.findings import escape_path
from peer.coding.tasks.repository.repositories import open_mirror
from peer.coding.tasks.storage.merge_queues import MergeQueueStore
from peer.coding.tasks.storage.store import TaskStore
from peer.home.text import Row
from peer.interfaces.api.peer import Peer
from peer.interfaces.formatting.output import sanitize_text
from soma_protocol.errors import NotFoundError, SomaError

MAX_LINES_PER_PAGE = 20_000
MAX_PREVIEWED_FILES = 30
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
        return {"error": str(error), "version": "error", "files": [], "diff": None}
    files = lay_out_files(diff.files)
    for row in [row for row in files if row["diff"].is_binary][:MAX_PREVIEWED_FILES]:
        blobs = _get_blobs(row["diff"])
        row["previews"] = {side: bool(_read_image(peer, diff, blobs[side])) for side in blobs}
    return {
        "error": "",
        "version": _hash_value([scope, *(file["key"] for file in files)]),
        "scope": scope,
        "diff": diff,
        "files": files,
        "added": sum(file.added for file in diff.files),
        "removed": sum(file.removed for file in diff.files),
    }


def lay_out_files(files: Sequence[FileDiff]) -> list[Row]:
    """Return each file's template values. A patch that does not fit the page has no `lines`."""
    rows: list[Row] = [
        {"key": key, "diff": file, "path": escape_path(file.path), "previews": {}}
        for key, file in index_files(files).items()
    ]
    remaining_lines = MAX_LINES_PER_PAGE
    for row in sorted(rows, key=lambda row: _measure_patch(row["diff"])):
        remaining_lines -= _measure_patch(row["diff"])
        lines = row["diff"].patch.split("\n")[:-1] if remaining_lines >= 0 else []
        row["lines"] = [line[:1] + sanitize_text(line[1:]) for line in lines]
        row["facts"] = describe_file_change(row["diff"])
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
    for queue_id in {peer.home[TaskStore].get(task_id).code.queue for task_id in diff.tasks}:
        git = open_mirror(peer.local, peer.home[MergeQueueStore].get(queue_id)).git
        output = git.run_bounded("cat-file", "blob", blob, max_bytes=MAX_IMAGE_BYTES)
        if not output.error and (signature := IMAGE_SIGNATURE.match(output.stdout)):
            return output.stdout, f"image/{signature.lastgroup}"
    return None

"""Prepare a diff for the review pages, and serve its images.

A large diff is paged, with the smallest patches first, so a large one cannot displace them. The
links between its parts name its version, so the parts of two versions are never read as one change.
A request names a file by a key that is looked up in the change, so no other file of the repository
can be read.
"""

from __future__ import annotations

import hashlib
from bisect import bisect_right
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
from peer.interfaces.web.models import PageRequest
from peer.interfaces.web.paging import Paging, choose_weighted_paging, measure_html
from soma_protocol.errors import NotFoundError, SomaError

_PART_BYTES = 55_000
_FILE_BYTES = 700  # The markup of a file without its path and its lines.
_BINARY_FILE_BYTES = 1_800  # This also limits the previews that one page reads.
_LINE_BYTES = 35
_LINE_CHARS = 2_000  # A longer line is shown as several.


def _read_diff(peer: Peer, scope: Mapping[str, str]) -> TaskDiff:
    if "task" in scope:
        return read_task_diff(peer.local, peer.home[TaskStore].get(scope["task"]))
    tasks, _ = select_tasks(peer.local, scope.get("tasks", "").split(), everywhere=True)
    return read_unmerged_diff(peer.local, tasks)


def build_changes(peer: Peer, scope: Mapping[str, str], request: PageRequest) -> Row | None:
    """Return the template values of a diff, or None if its task has no commits.

    Args:
        peer: The local peer.
        scope: The ID of one `task`, or the space-separated IDs of the `tasks` to merge together.
        request: The request for the page, whose `diff` and `version` select a part.
    """
    try:
        diff = _read_diff(peer, scope)
    except NotFoundError:
        return None
    except SomaError as error:
        return {"error": str(error), "version": "error", "files": [], "diff": None}
    version = _hash_value([scope, *index_files(diff.files)])
    is_restarted = request.query.get("version", version) != version
    query = {**request.query, "version": version} | ({"diff": "1"} if is_restarted else {})
    files, paging = lay_out_files(diff.files, request._replace(query=query))
    for row in [row for row in files if row["is_shown"] and row["diff"].is_binary]:
        blobs = _get_blobs(row["diff"])
        row["previews"] = {side: bool(_read_image(peer, diff, blobs[side])) for side in blobs}
    return {
        "error": "",
        "version": version,
        "is_restarted": is_restarted and "diff" in request.query,
        "paging": paging,
        "scope": scope,
        "diff": diff,
        "files": files,
        "added": sum(file.added for file in diff.files),
        "removed": sum(file.removed for file in diff.files),
    }


def lay_out_files(files: Sequence[FileDiff], request: PageRequest) -> tuple[list[Row], Paging]:
    """Return each file's template values, with only the `lines` of the requested part."""
    rows: list[Row] = [
        {
            "key": key,
            "diff": file,
            "path": escape_path(file.path),
            "lines": _split_patch(file.patch),
        }
        for key, file in index_files(files).items()
    ]
    for row in rows:
        row["weights"] = [_LINE_BYTES + measure_html(line) for line in row["lines"]] or [0]
        row["weights"][0] += _BINARY_FILE_BYTES if row["diff"].is_binary else _FILE_BYTES
        row["weights"][0] += 2 * measure_html(row["path"] + row["diff"].old_path)
    if sum(sum(row["weights"]) for row in rows) > _PART_BYTES:
        rows.sort(key=lambda row: sum(row["weights"]))
    weights = [weight for row in rows for weight in row["weights"]]
    paging = choose_weighted_paging(request, weights, _PART_BYTES, "diff")
    first, start, stop = 0, paging.start, paging.stop
    for row in rows:
        end, number = first + len(row.pop("weights")), bisect_right(paging.starts, first)
        page = "" if number == paging.number else paging.format_link(number)
        row |= {
            "link": f"{page}#file-{row['key']}",
            "is_shown": first < stop and start < end,
            "is_continued": first < start,
            "continues": stop < end,
            "lines": row["lines"][max(start - first, 0) : max(stop - first, 0)],
            "facts": describe_file_change(row["diff"]),
            "previews": {},
        }
        first = end
    return rows, paging


def _split_patch(patch: str) -> list[str]:
    """Return the lines of a patch. Each piece of a long one repeats its sign, with an ellipsis."""
    return [
        line[:1] + "…" * bool(start) + text[start : start + _LINE_CHARS]
        for line in patch.split("\n")[:-1]
        for text in [sanitize_text(line[1:])]
        for start in range(0, len(text) or 1, _LINE_CHARS)
    ]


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

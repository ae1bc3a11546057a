"""Read the origin, permissions and activity of a Codex thread from its transcript.

A transcript has one JSON record per line, and exists from the thread's first prompt on. Its format
is undocumented, so every function reports "unknown" for a file that it cannot understand.
"""

from __future__ import annotations

import glob
import json
import mmap
import os
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

# The clients in which a user works. Scripts and SDKs name themselves differently.
INTERACTIVE_ORIGINATORS = ("codex-tui", "codex_cli_rs", "codex_vscode", "Codex Desktop")
_TURN_RECORDS = ("task_started", "task_complete", "turn_aborted")
_READ_ERRORS = (OSError, ValueError, LookupError, TypeError, AttributeError)


def bypasses_prompts(approval_policy: object, reviewer: object, *, is_sandboxed: bool) -> bool:
    """Return whether a thread acts without asking its user. Unknown values count as a bypass.

    Args:
        approval_policy: The setting that decides when Codex requests approval.
        reviewer: The party that answers those requests, which may be a model.
        is_sandboxed: Whether commands are confined. If not, they never need approval.
    """
    asks_user = approval_policy in ("untrusted", "on-request", "on-failure") and reviewer == "user"
    return not (asks_user and is_sandboxed)


def find_transcript(codex_home: str, thread_id: str) -> str:
    """Return the path of a thread's latest transcript, or "". Each rewind starts a new one."""
    prefix = os.path.join("sessions", "*", "*", "*", f"rollout-*-{glob.escape(thread_id)}")
    paths = [
        path
        for path in glob.glob(f"{prefix}*.jsonl", root_dir=codex_home)
        if path.endswith(f"-{thread_id}.jsonl") or f"-{thread_id}_" in path
    ]
    # The file's own id sorts by time, unlike the local time in its name.
    latest = max(paths, key=lambda path: (path.partition(f"-{thread_id}_")[2], path), default="")
    return latest and os.path.join(codex_home, latest)


def find_continuation(path: str, thread_id: str) -> str:
    """Return the transcript in which a thread has continued after a rewind just now, or `path`.

    Only the latest day's directory is searched, because this is called every few seconds.
    """
    directory = os.path.normpath(os.path.join(path, *[os.pardir] * 4))
    for _ in ("year", "month", "day"):
        if not path or not (names := glob.glob("[0-9]*", root_dir=directory)):
            return path
        directory = os.path.join(directory, max(names))
    names = glob.glob(f"rollout-*-{glob.escape(thread_id)}_*.jsonl", root_dir=directory)
    return os.path.join(directory, max(names)) if names else path


def is_interactive(path: str) -> bool | None:
    """Return whether a user opened the thread, rather than a script or an agent, or None."""
    with suppress(*_READ_ERRORS), open(path, "rb") as file:
        header = json.loads(file.readline())["payload"]
        return (
            header["originator"] in INTERACTIVE_ORIGINATORS
            and header["source"] != "exec"
            and header.get("thread_source", "user") == "user"
        )
    return None


def is_unattended(path: str) -> bool | None:
    """Return whether the thread's latest settings bypass permission prompts, or None."""
    with suppress(*_READ_ERRORS):
        _, payload = _find_last_record(path, ("turn_context", "thread_settings_applied"))
        settings = payload.get("thread_settings", payload)
        file_system = settings["permission_profile"].get("file_system", {})
        return bypasses_prompts(
            settings["approval_policy"],
            settings["approvals_reviewer"],
            is_sandboxed=file_system.get("type") == "restricted",
        )
    return None


def is_limited(path: str, loaded_ms: float) -> bool | None:
    """Return whether the latest turn ended at a usage limit, or None if it has not completed.

    Args:
        path: The transcript.
        loaded_ms: The Unix time at which the thread was resumed. An earlier limit does not count.
    """
    with suppress(*_READ_ERRORS):
        kind, payload = _find_last_record(path, _TURN_RECORDS)
        if kind == "task_complete":
            error = (payload.get("error") or {}).get("codex_error_info")
            is_recent = payload["completed_at"] >= loaded_ms // 1000
            return bool(is_recent and error == "usage_limit_exceeded")
    return None


def _find_last_record(path: str, kinds: Sequence[str]) -> tuple[str, dict[str, Any]]:
    """Return the kind and payload of the last record of one of these kinds.

    Raises:
        LookupError: There is no such record.
    """
    with open(path, "rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        end = content.rfind(b"\n")  # A line without an end is still being written.
        while end > 0:
            start = content.rfind(b"\n", 0, end) + 1
            line = content[start:end]
            end = start - 1
            if any(kind.encode() in line for kind in kinds):
                entry = json.loads(line)
                kind = entry["payload"]["type"] if entry["type"] == "event_msg" else entry["type"]
                if kind in kinds:
                    return kind, entry["payload"]
    raise LookupError(f"{path} has no record of the kinds {kinds}")

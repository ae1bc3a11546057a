"""Read the origin, permissions and activity of a Codex thread from its transcript.

A transcript has one JSON record per line, and exists from the thread's first prompt on. Its format
is undocumented, so every function reports "unknown" for a file that it cannot understand.
"""

from __future__ import annotations

import json
import mmap
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

# The clients in which a user works. Scripts and SDKs name themselves differently.
INTERACTIVE_ORIGINATORS = ("codex-tui", "codex_cli_rs", "codex_vscode", "Codex Desktop")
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


def has_turn_ended(path: str) -> bool:
    """Return whether the thread's latest turn is known to have ended, normally or not."""
    with suppress(*_READ_ERRORS):
        kind, _ = _find_last_record(path, ("task_started", "task_complete", "turn_aborted"))
        return kind != "task_started"
    return False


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

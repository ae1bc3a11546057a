"""The file that a setting leaves for node-exporter, which runs under another account.

Rules: a home is for its owner alone, but for what the setting `metrics.textfile` puts there, and
the way to it. Not here: what the file says (`metrics`).
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from peer.core.settings import load_settings
from peer.health.doctor.findings import Findings, finding_warn
from peer.storage.paths import list_identities
from soma_protocol.errors import UsageError

_READ_BITS = 0o055
_TRAVERSE_BITS = 0o011


def list_metrics_paths(home: str) -> list[str]:
    """Where the settings of a home's identities put it; a file or a folder, absolute."""
    folders = [folder for folder, _ in list_identities(home, "peers", errors=[])]
    return [path for folder in folders if (path := get_metrics_path(folder)) is not None]


def get_metrics_path(folder: str) -> str | None:
    """The same of one identity's directory; None where there is none, or settings are damaged."""
    try:
        path = load_settings(folder, os.environ).metrics.textfile
    except UsageError:
        return None  # told where settings are looked at
    return os.path.abspath(os.path.join(folder, os.path.expanduser(path))) if path else None


def get_allowed_mode_bits(path: str, metrics_paths: Iterable[str]) -> int:
    """The rights that others may have at a path of a home, where these places are shown to them."""
    rights = 0
    for one in metrics_paths:
        if _is_within(path, one):
            rights |= _READ_BITS
        elif _is_within(one, path):
            rights |= _TRAVERSE_BITS
    return rights if os.path.isdir(path) else rights & 0o044


def _is_within(path: str, parent: str) -> bool:
    return path == parent or path.startswith(os.path.join(parent, ""))


def check_metrics_path(name: str, folder: str) -> Findings:
    """Whether a tick can write it, and node-exporter would read it."""
    path = get_metrics_path(folder)
    if path is None:
        return
    is_file = path.endswith(".prom") and not os.path.isdir(path)
    there = os.path.dirname(path) if is_file else path
    what = f"{name}: metrics"
    if not os.path.isdir(there):
        text = f"metrics.textfile cannot be used: there is no folder {there}"
        yield finding_warn(
            what, text, f"`mkdir {there}`, or name another one with `peer config set`"
        )
    elif not os.access(there, os.W_OK | os.X_OK):
        text = f"metrics.textfile cannot be written: {there} takes nothing from this user"
        yield finding_warn(what, text, f"let this user write {there}")

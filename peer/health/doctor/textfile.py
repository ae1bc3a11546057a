"""Doctor checks for the metrics file that node-exporter reads under another account.

A home is private to its owner, except for the `metrics.textfile` path and the directories leading
to it. `peer.health.metrics` writes the file.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

from peer.core.config.settings import load_settings
from peer.health.doctor.findings import Findings, finding_warn
from peer.platform.shell import quote_argument
from peer.storage.paths import list_identities
from soma_protocol.errors import UsageError

_READ_BITS = 0o055
_TRAVERSE_BITS = 0o011


def list_metrics_paths(home: str) -> list[str]:
    """Return the absolute `metrics.textfile` paths of all peers in a home."""
    folders = [folder for folder, _ in list_identities(home, "peers", errors=[])]
    return [path for folder in folders if (path := get_metrics_path(folder)) is not None]


def get_metrics_path(folder: str) -> str | None:
    """Return an identity's absolute `metrics.textfile` path, or None if unset or unreadable."""
    try:
        path = load_settings(folder, os.environ).metrics.textfile
    except UsageError:
        return None  # The settings check reports this.
    return os.path.abspath(os.path.join(folder, os.path.expanduser(path))) if path else None


def get_allowed_mode_bits(path: str, metrics_paths: Iterable[str]) -> int:
    """Return the group and other mode bits that `path` may have to expose the metrics files."""
    bits = 0
    for metrics_path in metrics_paths:
        if _is_within(path, metrics_path):
            bits |= _READ_BITS
        elif _is_within(metrics_path, path):
            bits |= _TRAVERSE_BITS
    return bits if os.path.isdir(path) else bits & 0o044


def _is_within(path: str, parent: str) -> bool:
    return path == parent or path.startswith(os.path.join(parent, ""))


def check_metrics_path(name: str, folder: str) -> Findings:
    """Check that the directory for a peer's `metrics.textfile` exists and is writable."""
    path = get_metrics_path(folder)
    if path is None:
        return
    is_file = path.endswith(".prom") and not os.path.isdir(path)
    directory = os.path.dirname(path) if is_file else path
    check = f"{name}: metrics"
    if not os.path.isdir(directory):
        text = f"metrics.textfile cannot be used: the folder {directory} does not exist"
        remedy = f"run `mkdir {quote_argument(directory)}`, or change the setting metrics.textfile"
        yield finding_warn(check, text, remedy)
    elif not os.access(directory, os.W_OK | os.X_OK):
        text = f"metrics.textfile cannot be written: {directory} is not writable by this user"
        yield finding_warn(check, text, f"give this user write access to {directory}")

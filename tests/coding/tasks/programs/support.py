"""Run a task with a real agent program."""

from __future__ import annotations

from peer import Peer
from peer.coding.tasks.operations.do import do
from peer.coding.tasks.storage.options import TaskOptions
from peer.coding.tasks.views.models import TaskSummary
from tests.engines.programs.support import HANG_TIMEOUT_S


def run_task(peer: Peer, text: str, **options: str | bool) -> TaskSummary:
    """Submit a task, and return it once it has finished or is awaiting review."""
    return do(peer.local, text, options=TaskOptions(**options), wait=HANG_TIMEOUT_S)  # type: ignore[arg-type]

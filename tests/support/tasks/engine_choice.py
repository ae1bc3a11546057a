"""Ask the chain of engines for its choice, without running an engine."""

from __future__ import annotations

from peer.coding.tasks.dispatch.select_engine import try_engines
from peer.coding.tasks.lifecycle.outcome import AttemptOutcome
from peer.coding.tasks.storage.rows import Task
from peer.engines.sandbox.policy import SandboxMode
from peer.home.local_peer import LocalPeer


def name_engine(peer: LocalPeer, task: Task, mode: SandboxMode = "on") -> AttemptOutcome:
    """Return the engine and model that would start as a result, or the reason why none would."""
    return try_engines(
        peer, task, mode, lambda candidate: AttemptOutcome(result=str(candidate)), lambda line: None
    )

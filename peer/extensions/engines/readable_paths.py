"""The doctor's list of the paths that a sandboxed task can read."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress

from peer.extensions.engines.sandbox.policy import open_sandbox
from peer.extensions.engines.sandbox.probe import find_missing_programs
from peer.extensions.engines.settings import WORK
from peer.kernel.base.local_peer import open_peer
from peer.kernel.storage.paths import Identity
from peer.service.environment import use_user_environment
from peer.service.findings import Finding, Findings
from soma_protocol.errors import SomaError


def check_readable_paths(identities: Iterable[tuple[str, Identity]]) -> Findings:
    """List the policy that each peer's worker would build, once for peers that share it.

    Args:
        identities: The local peers, each with its directory.
    """
    policies: dict[tuple[tuple[str, ...], tuple[str, ...]], list[str]] = {}
    for folder, identity in identities:
        with suppress(SomaError, OSError):  # Other checks report these failures.
            peer = open_peer(folder, identity)
            with closing(peer.home), use_user_environment(peer, None):
                if peer.settings[WORK].sandbox == "off" or find_missing_programs():
                    continue
                with open_sandbox(peer, "doctor", folder) as sandbox:
                    readable = tuple(sorted(set(sandbox.readable) - {sandbox.control}))
                    policies.setdefault((readable, sandbox.hidden), []).append(identity.name)
    for (readable, hidden), names in policies.items():
        text = f"a task on {', '.join(names)} can read its own files and:"
        yield Finding("sandbox reads", "ok", text, paths=readable)
        if hidden:
            yield Finding("sandbox hides", "ok", "inside those, it cannot read:", paths=hidden)

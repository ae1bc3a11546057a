"""The places at which the service and the commands that manage a machine call extensions."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Literal

from peer.kernel.base.local_peer import LocalPeer

# A `path` is a part of the account that names a file. A `shell` variable shows that the terminal
# belongs to an agent program. `peer.service.scheduling.environment` explains the other kinds.
VariableKind = Literal["general", "account", "path", "secret", "shell"]


class ServiceHooks:
    """An extension's part in the service, and in the setup, diagnosis and removal of a machine."""

    def classify_variables(self, peer: LocalPeer) -> Mapping[str, VariableKind]:
        """Return the kinds of this process's variables that are to be recorded for later work."""
        return {}

    def list_session_variables(self) -> Iterable[str]:
        """Return the names of this process's variables that the service must not inherit."""
        return ()

    def record_environment(self, peer: LocalPeer, *, is_user_shell: bool) -> None:
        """Store more of the environment of a command that no agent has started."""

    def needs_service(self, peer: LocalPeer) -> bool:
        """Return whether a service that runs only on demand must run now."""
        return False

"""The tasks' part in the service and in a machine's setup."""

from __future__ import annotations

from peer.extensions.tasks.storage.statistics import list_task_roles
from peer.kernel.base.local_peer import LocalPeer
from peer.service.hooks import ServiceHooks


class TaskServiceHooks(ServiceHooks):
    """The hooks of this extension."""

    def needs_service(self, peer: LocalPeer) -> bool:
        return bool(list_task_roles(peer.home.db) - {"submitter"})

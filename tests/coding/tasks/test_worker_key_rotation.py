"""A worker process that outlives a rotation of its key."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.coding.tasks.policy.permissions import list_shared_squads
from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from peer.membership.join import request_new_key
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.squads import update_squad
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.refresh import read_local_documents
from tests.support.network import (
    FolderNetwork,
)


@pytest.mark.costly
def test_worker_started_before_a_rotation_keeps_its_membership_and_squads(tmp_path: Path) -> None:
    """Otherwise it holds its squad's tasks for an approval, as if they came from a stranger."""
    network = FolderNetwork(tmp_path)
    network.run_rounds(2)
    update_squad(network.signing(), "dev", ["core", "scout"], add=True)
    network.run_rounds(1)
    request_new_key(network.peers["core"])
    worker = open_peer(*select_identity(network.home, "peers", "core", None), clock=network.clock)
    submitter = network.peers["scout"].address

    admit_peer(network.signing(), "core", None, reuse=False, confirm=lambda *_: False)
    read_local_documents(worker)
    assert list_shared_squads(worker, submitter) == {"dev"}

    network.tick("core")
    assert get_authorization(worker).may_act
    assert list_shared_squads(worker, submitter) == {"dev"}
    worker.home.close()

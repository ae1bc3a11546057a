"""Problems with a forge in `peer status`."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from tests.support import homes
from tests.support.peer_cli import make_network


@pytest.mark.integration
def test_failing_forge_is_not_hidden_by_older_items(tmp_path: Path) -> None:
    peer = make_network(tmp_path)
    core = open_peer(*select_identity(str(peer.home), "peers", "core", None))
    with core.home.transaction():
        for number in range(12):
            homes.open_problem(core, f"trouble:{number}", "warn", "trouble", "wait", number)
        homes.open_problem(core, "shop", "warn", "shop is down", "wait", 60_000, kind="forge")
    core.home.close()
    assert "shop is down" in peer("status", "--as", "core").stdout

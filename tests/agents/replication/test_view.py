"""Reading an agent's copy leaves the reader's own state as it was."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from peer.agents.replication.copies import find_copy, view_copy
from peer.agents.replication.receive import receive_copies
from peer.trust.governance.authorization import get_authorization
from tests.support.agent_machines import create_laptop
from tests.support.copies import Shop

pytestmark = pytest.mark.costly


def test_reader_may_act_after_another_process_has_written_during_a_view(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(Shop(create_laptop(tmp_path, monkeypatch))) as shop:
        shop.ask("Hello.", lambda _: "Hello.")
        shop.tick()
        receive_copies(shop.kay)
        copy = find_copy(shop.kay, "clerk")
        assert copy is not None
        with view_copy(shop.kay, copy) as view:
            shop.laptop("send", "server", "This empties the cache.")
            get_authorization(view)
        assert get_authorization(shop.kay).may_act

"""A waiting process requests ticks, and a failed tick needs the user's attention."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.home import lock
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage import state_keys
from peer.home.storage.paths import select_identity
from peer.interfaces.views.action_items import list_action_items
from peer.service.tick import runner
from peer.service.tick.hosts import tick_peer
from peer.service.tick.request import request_tick
from tests.support import homes
from tests.support.daemon_process import read_processed_texts
from tests.support.peer_cli import PeerCli, make_network

pytestmark = pytest.mark.integration


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


@pytest.fixture
def core(cli: PeerCli) -> Iterator[LocalPeer]:
    peer = open_peer(*select_identity(str(cli.home), "peers", "core", None))
    with closing(peer.home):
        yield peer


def test_request_ticks_for_news_only_and_leaves_that_to_a_running_service(
    cli: PeerCli, core: LocalPeer
) -> None:
    cli("send", "--as", "scout", "core", "hello")
    with lock.try_acquire(core.folder, lock.DAEMON_LOCK):
        assert request_tick(core) == ""
    assert homes.get_value(core, state_keys.TICK_REQUESTED_AT)
    assert read_processed_texts(cli, "core") == []
    for _ in range(3):
        assert request_tick(core) == ""
    assert read_processed_texts(cli, "core") == ["scout: hello"]
    count = homes.get_value(core, state_keys.TICK)
    request_tick(core)
    assert homes.get_value(core, state_keys.TICK) == count


def test_tick_that_raised_is_an_action_item_until_one_succeeds(
    core: LocalPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(runner, "run_locked_tick", lambda *_: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            tick_peer(core)
    assert [(item.kind, item.needs_user) for item in list_action_items(core)] == [
        ("tick_failed", True)
    ]
    tick_peer(core)
    assert list_action_items(core) == []

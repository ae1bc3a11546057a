"""Tests for registering sessions, and for their rows in a home that is repaired, moved or old."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from peer.coding.sessions.runtime import registry
from peer.coding.sessions.runtime.registry import (
    list_live_sessions,
    record_activity,
    register_session,
)
from peer.membership.repair import repair_home
from soma_protocol.errors import DamagedHomeError
from tests.support import homes
from tests.support.agents.sessions import SessionOpener, open_session
from tests.support.network import FolderNetwork, make_trusting_network
from tests.support.processes import ChildProcess

pytestmark = pytest.mark.integration

__all__ = ["open_session"]

HOLD_SESSION = """
import sys
from peer import Peer
from peer.coding.sessions.runtime.registry import register_session
peer = Peer.open(home=sys.argv[1], name="core")
lock = register_session(peer.local, "codex", sys.argv[1], "child", name="shop")
print(flush=True)
sys.stdin.read()
"""


@pytest.fixture
def network(tmp_path: Path) -> Iterator[FolderNetwork]:
    with closing(FolderNetwork(tmp_path)) as network:
        network.run_rounds(2)
        yield network


def test_sessions_get_distinct_valid_names_and_free_them_when_they_end(
    open_session: SessionOpener,
) -> None:
    core = make_trusting_network().peers["core"]
    first = open_session(core, "Shop")
    open_session(core, "Shop")
    open_session(core, name="My Review!")
    open_session(core, name="x" * 80)
    open_session(core, name="x" * 80)
    first.kill()
    open_session(core, "Shop")
    names = [session.name for session in list_live_sessions(core.home)]
    assert names == ["shop-2", "my-review", "x" * 64, "x" * 62 + "-2", "shop"]


def test_restarted_holder_resumes_its_session_and_a_second_holder_gets_none(
    open_session: SessionOpener,
) -> None:
    core = make_trusting_network().peers["core"]
    other = open_session(core)
    first = open_session(core, instance="pid 7")
    assert register_session(core, "claude", ".", "pid 7") is None
    first.kill()
    other.kill()
    assert open_session(core, instance="pid 7").id == first.id
    assert [session.name for session in list_live_sessions(core.home)] == ["shop-2"]


def test_activity_updates_the_state_and_the_branch(open_session: SessionOpener) -> None:
    core = make_trusting_network().peers["core"]
    shop = open_session(core)
    (open_session.base / "shop/.git/HEAD").write_text("ref: refs/heads/tax\n")
    record_activity(core, shop.id, state="busy")
    (session,) = list_live_sessions(core.home)
    assert (session.state, session.branch) == ("busy", "tax")


def test_message_of_a_killed_process_goes_to_the_next_session(
    network: FolderNetwork, open_session: SessionOpener
) -> None:
    """SESS-4."""
    core = network.peers["core"]
    api = open_session(core, "api")
    command = [sys.executable, "-c", HOLD_SESSION, network.home]
    with ChildProcess(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout is not None
        child.stdout.readline()
        open_session(network.peers["scout"]).send("core/shop")
        network.tick("core")
        assert api.list_texts() == []
    assert api.list_texts() == ["hello"]
    assert len(list(Path(network.folder("core")).glob("session-*"))) == 1


def test_rebuilt_database_keeps_sessions_messages_and_wake_ups(
    network: FolderNetwork, open_session: SessionOpener, monkeypatch: pytest.MonkeyPatch
) -> None:
    core = network.peers["core"]
    shop = open_session(core)
    api = open_session(core, "api")
    question_id = shop.send("core/api", "ready?")
    assert api.wake()

    def report_damage(database: object) -> None:
        raise DamagedHomeError("damaged")

    monkeypatch.setattr("peer.home.storage.database.Database.check_integrity", report_damage)
    core.home.close()
    assert repair_home(network.folder("core"), core.identity, core.clock, core.entropy).salvaged
    core.home = network.open("core").home
    assert not api.wake()
    api.reply(question_id, "yes")
    assert shop.list_texts() == ["yes"]


def test_retention_deletes_old_sessions_unless_a_message_refers_to_them(
    open_session: SessionOpener, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry, "MAX_ENDED_SESSIONS", 0)
    network = make_trusting_network()
    core = network.peers["core"]
    shop = open_session(core)
    api = open_session(core, "api")
    shop.send("core/api")
    assert api.wake()
    api.read_all()
    for agent in (shop, api, open_session(core, "docs")):
        agent.kill()
    network.run_rounds(2, hours=24)
    assert homes.count_session_rows(core)["agent_session"] == 2
    network.run_rounds(hours=24 * 365)
    assert not any(homes.count_session_rows(core).values())


def test_retention_deletes_stray_lock_files_but_not_those_of_live_sessions(
    network: FolderNetwork, open_session: SessionOpener
) -> None:
    core = network.peers["core"]
    open_session(core)
    stray = Path(network.folder("core")) / "session-0000.lock"
    stray.touch()
    network.run_rounds(5)
    assert not stray.exists()
    assert len(list_live_sessions(core.home)) == 1

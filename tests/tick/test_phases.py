"""One tick: what it checks first, and what it does not do where something is wrong."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from peer.core import lock
from peer.simulation.faulty_share import Fault
from soma_protocol.errors import ShareError, ShareUnavailableError, WrongShareError
from soma_registry import layout
from tests.support.network import FolderNetwork, fail_always, make_network


@pytest.mark.parametrize("marker", [b"", b"{}", b"\xff", b'{"cluster":"lab.eu","root":{}}', None])
def test_the_marker_comes_first(marker: bytes | None) -> None:
    """TICK-4: garbage there is exit 5; nothing else is read, and nothing is written."""
    network = make_network()
    network.send("core", "scout", "one")
    network.memory.write(
        layout.MARKER, marker
    ) if marker is not None else network.memory.put_special(layout.MARKER)
    with network.inject_faults("scout") as share, pytest.raises(ShareError) as caught:
        network.tick_on_current_share("scout")
    assert caught.value.exit_code == 5
    assert [call.path for call in share.calls] == [layout.MARKER]
    assert network.messages("scout") == []


def test_a_folder_without_a_marker_is_a_wrong_one_and_never_an_empty_inbox() -> None:
    """TICK-4, LAYOUT-12: unless it shows what only this network has."""
    network = make_network()
    shown = [
        layout.heartbeat_path("scout"),
        *(p for p in network.list_files("charter") if ".root." in p),
    ]
    before = {path: network.read_file(path) for path in shown}
    for path in (layout.MARKER, *shown):
        network.memory.remove(path)
    with pytest.raises(WrongShareError):
        network.tick("scout")
    for path, data in before.items():
        network.memory.write(path, data)
    network.send("core", "scout", "one")
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]


@pytest.mark.parametrize("how", ["damaged", "stale", "missing", "lost"])
def test_a_canary_that_comes_back_wrong_ends_the_tick(how: str) -> None:
    """TICK-5.

    The drive does not do what it says: exit 5, nothing processed, nobody declared dead.
    """
    network = make_network()
    network.send("core", "scout", "one")
    fault = {
        "damaged": Fault(name="damaged", path="peers/scout/canary"),
        "stale": Fault(name="damaged", path="peers/scout/canary"),
        "missing": Fault(name="missing", op="read", path="peers/scout/canary"),
        "lost": Fault(name="lost", op="place", path="peers/scout/canary"),
    }[how]
    network.clock.advance(100 * 3_600_000)
    with pytest.raises(ShareError) as caught:
        network.tick("scout", fault)
    assert caught.value.exit_code == 5
    assert network.processed("scout") == []
    assert network.neighbour_states("scout")["core"] != "dead"
    network.run_rounds(1)
    assert network.processed("scout") == ["core: one"]


def test_the_canary_leaves_nothing_behind() -> None:
    """TICK-5: written, read back, removed."""
    network = make_network()
    calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert [op for op, path in calls if path.endswith("canary")] == ["place", "read", "remove"]
    assert "peers/scout/canary" not in network.list_files()


def test_a_read_only_share_is_said_and_nothing_is_lost() -> None:
    """TICK-5: remounted read-only: exit 5, and all is done when it can be written again."""
    network = make_network()
    network.send("core", "scout", "one")
    for op in ("place", "remove", "make_folder"):
        with pytest.raises(ShareError):
            network.tick("scout", fail_always("denied", "place"), fail_always("denied", op))
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one"]


def test_an_idle_tick_costs_the_same_after_a_long_life() -> None:
    """SEND-3, TICK-4: no call of the share is made for what is over and done with."""
    network = make_network("core", "scout")
    young = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    for number in range(40):
        network.send("core", "scout", f"{number}")
        network.send("scout", "core", f"{number}")
        network.run_rounds()
    network.run_rounds(3)
    old = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert [op for op, _ in old] == [op for op, _ in young]


def test_an_unavailable_share_is_exit_5_at_every_call() -> None:
    """TICK-4.

    Gone in the middle of a tick: said at once, or a problem of the report; never lost.
    """
    network = make_network()
    network.send("core", "scout", "one")
    calls = network.copy().record_calls("scout", lambda: None)
    assert calls == []
    for at in range(1, 30):
        trial = network.copy()
        fault = Fault(name="unavailable", at=at, times=-1)
        try:
            trial.tick("scout", fault)
        except ShareUnavailableError as error:
            assert error.exit_code == 5
        trial.run_rounds(3)
        assert trial.processed("scout") == ["core: one"]
        assert trial.count_open_pages("core", "scout") == 0


def test_a_tick_waits_for_who_only_looks_for_mail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TICK-8: else the next one comes hours later; for another tick it does not wait (TICK-1)."""
    network = FolderNetwork(tmp_path)
    folder = network.peers["core"].folder
    with lock.try_acquire(folder):
        assert network.tick("core").state == "busy"
    with ExitStack() as looking:
        assert looking.enter_context(lock.try_acquire_briefly(folder))
        monkeypatch.setattr(lock, "pause", lambda ms: looking.close())
        assert network.tick("core").state == "idle"

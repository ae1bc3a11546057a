"""Tests for the checks at the start of a tick and for its behaviour when the drive fails."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from peer.home import lock
from soma_protocol.errors import ShareError, ShareUnavailableError, WrongShareError
from soma_registry import layout
from tests.support.faulty_share import Fault
from tests.support.network import FolderNetwork, fail_always, make_network


@pytest.mark.parametrize("marker", [b"", b"{}", b"\xff", b'{"cluster":"lab.eu","root":{}}', None])
def test_tick_with_corrupt_network_id_file_fails_before_any_other_folder_access(
    marker: bytes | None,
) -> None:
    """ROOT-5."""
    network = make_network()
    network.send("core", "scout", "one")
    if marker is None:
        network.memory.put_special(layout.MARKER)
    else:
        network.memory.write(layout.MARKER, marker)
    with network.inject_faults("scout") as share, pytest.raises(ShareError) as raised:
        network.tick_on_current_share("scout")
    assert raised.value.exit_code == 5
    assert [call.path for call in share.calls] == [layout.MARKER]
    assert network.messages("scout") == []


def test_folder_without_network_id_file_is_rejected_unless_other_files_identify_it() -> None:
    """ROOT-5, LAYOUT-7."""
    network = make_network()
    identifying = [
        layout.heartbeat_path("scout"),
        *(path for path in network.list_files("charter") if ".root." in path),
    ]
    before = {path: network.read_file(path) for path in identifying}
    for path in (layout.MARKER, *identifying):
        network.memory.remove(path)
    with pytest.raises(WrongShareError):
        network.tick("scout")
    for path, data in before.items():
        network.files.write(path, data)
    network.send("core", "scout", "one")
    network.tick("scout")
    assert network.processed("scout") == ["core: one"]


@pytest.mark.parametrize("failure", ["damaged", "stale", "missing", "lost"])
def test_failed_folder_write_test_aborts_tick_without_processing_or_declaring_peers_dead(
    failure: str,
) -> None:
    """TICK-5."""
    network = make_network()
    network.send("core", "scout", "one")
    fault = {
        "damaged": Fault(name="damaged", path="peers/scout/canary"),
        "stale": Fault(name="damaged", path="peers/scout/canary"),
        "missing": Fault(name="missing", op="read", path="peers/scout/canary"),
        "lost": Fault(name="lost", op="place", path="peers/scout/canary"),
    }[failure]
    network.clock.advance(100 * 3_600_000)
    with pytest.raises(ShareError) as raised:
        network.tick("scout", fault)
    assert raised.value.exit_code == 5
    assert network.processed("scout") == []
    assert network.neighbour_states("scout")["core"] != "dead"
    network.run_rounds(1)
    assert network.processed("scout") == ["core: one"]


def test_tick_writes_a_test_file_only_if_its_last_heartbeat_does_not_read_back() -> None:
    """TICK-5."""
    network = make_network()

    def list_probe_steps() -> list[str]:
        calls = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
        return [op for op, path in calls if path.endswith("canary")]

    assert list_probe_steps() == []
    network.files.write("peers/scout/heartbeat.json", b"damaged")
    assert list_probe_steps() == ["place", "read", "remove"]
    assert "peers/scout/canary" not in network.list_files()
    assert list_probe_steps() == []


def test_drive_that_damages_every_write_fails_the_next_tick_before_it_processes() -> None:
    """TICK-5."""
    network = make_network()
    network.tick("scout", Fault(name="lost", op="place", path="peers/scout/heartbeat.json"))
    network.send("core", "scout", "one")
    with pytest.raises(ShareError):
        network.tick("scout", Fault(name="lost", op="place", path="peers/scout/canary"))
    assert network.processed("scout") == []


def test_tick_on_read_only_folder_fails_and_loses_no_message() -> None:
    """TICK-5."""
    network = make_network()
    network.send("core", "scout", "one")
    for op in ("place", "remove", "make_folder"):
        with pytest.raises(ShareError):
            network.tick("scout", fail_always("denied", "place"), fail_always("denied", op))
    network.run_rounds(2)
    assert network.processed("scout") == ["core: one"]


@pytest.mark.integration
def test_idle_tick_makes_same_folder_calls_after_long_message_history() -> None:
    """SEND-3, ROOT-5."""
    network = make_network("core", "scout")
    young = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    for number in range(40):
        network.send("core", "scout", f"{number}")
        network.send("scout", "core", f"{number}")
        network.run_rounds()
    network.run_rounds(3)
    old = network.record_calls("scout", lambda: network.tick_on_current_share("scout"))
    assert [op for op, _ in old] == [op for op, _ in young]


@pytest.mark.integration
def test_outage_at_any_point_of_a_tick_loses_no_message() -> None:
    """ROOT-5."""
    network = make_network()
    network.send("core", "scout", "one")
    calls = network.copy().record_calls("scout", lambda: None)
    assert calls == []
    for call_index in range(1, 30):
        trial = network.copy()
        fault = Fault(name="unavailable", at=call_index, times=-1)
        try:
            trial.tick("scout", fault)
        except ShareUnavailableError as error:
            assert error.exit_code == 5
        trial.run_rounds(3)
        assert trial.processed("scout") == ["core: one"]
        assert trial.count_open_pages("core", "scout") == 0


def test_tick_waits_for_brief_inbox_lock_but_not_for_another_tick(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the next tick would not run until hours later (TICK-1)."""
    network = FolderNetwork(tmp_path)
    folder = network.peers["core"].folder
    with lock.try_acquire(folder):
        assert network.tick("core").state == "busy"
    with ExitStack() as inbox_lock:
        assert inbox_lock.enter_context(lock.try_acquire_briefly(folder))
        monkeypatch.setattr(lock, "sleep_ms", lambda ms: inbox_lock.close())
        assert network.tick("core").state == "idle"

"""`peer tick --spread`: each peer waits for its own bounded jitter."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.interfaces.cli.commands import tick
from peer.kernel.base.config import settings, settings_editor
from peer.kernel.base.schedule import Timetable
from peer.kernel.storage.paths import Identity
from peer.service.scheduling.spread import compute_jitter_ms

NAMES = ("core", "librarian", "scout", "warden", "archivist")


def make_identity(name: str) -> Identity:
    return Identity(name=name, cluster="lab", network="4" * 64, share="/s", key="k" * 64)


def make_peer_dirs(base: Path) -> list[tuple[str, Identity]]:
    for name in NAMES:
        (base / name).mkdir()
    return [(str(base / name), make_identity(name)) for name in NAMES]


def test_staggered_ticks_run_peers_in_order_of_their_distinct_start_delays(tmp_path: Path) -> None:
    identities = make_peer_dirs(tmp_path)
    ordered = tick._order_by_delay(identities, spread=True)
    waits = [wait for wait, _, _ in ordered]
    assert waits == sorted(set(waits))
    assert waits[0] >= 0
    assert waits[-1] <= 60_000
    for wait, _, peer in ordered:
        assert wait == Timetable("", "", 60, peer.address).jitter_ms()


def test_tick_start_delay_is_zero_without_spread_option_or_with_invalid_settings(
    tmp_path: Path,
) -> None:
    identities = make_peer_dirs(tmp_path)
    assert [wait for wait, _, _ in tick._order_by_delay(identities, spread=False)] == [0] * len(
        NAMES
    )
    (tmp_path / "core" / settings.SETTINGS_FILE).write_text("[")
    assert tick._order_by_delay(identities, spread=True)[0][::2] == (0, make_identity("core"))


def test_tick_start_delay_never_exceeds_the_configured_maximum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings_editor.save_setting(str(tmp_path), "schedule.spread_s", 2)
    assert compute_jitter_ms(str(tmp_path), make_identity("core")) <= 2_000
    monkeypatch.setenv("PEER_SCHEDULE_SPREAD_S", "0")
    assert compute_jitter_ms(str(tmp_path), make_identity("core")) == 0

"""The quarantine stays within its limits, and drops contents before reasons."""

from __future__ import annotations

import pytest

from peer.home.storage import create_home
from peer.home.storage.mail import quarantine
from soma_protocol.errors import RuleError


def test_full_quarantine_drops_oldest_file_contents_but_keeps_rejection_reasons(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(quarantine, "MAX_STORED_BYTES", 250)
    monkeypatch.setattr(quarantine, "MAX_ENTRIES", 4)
    home = create_home(":memory:", bytes)
    with home.transaction():
        for number in range(6):
            error = RuleError("PAGE-4", f"reason {number}")
            home.quarantine.add(f"file {number}", bytes([number]) * 100, error, number)
        home.quarantine.trim(1)
    entries = home.quarantine.list_all()
    assert [(entry.reason.reveal(), len(entry.data), entry.size) for entry in entries] == [
        ("reason 2", 0, 100),
        ("reason 3", 0, 100),
        ("reason 4", 100, 100),
        ("reason 5", 100, 100),
    ]


def test_quarantine_forgets_old_records_of_half_written_files(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(quarantine, "INCOMPLETE_RETENTION_TICKS", 1)
    home = create_home(":memory:", bytes)
    with home.transaction():
        assert not home.quarantine.confirm_unchanged("file", b"half", 1)
        home.quarantine.trim(3)
        assert not home.quarantine.confirm_unchanged("file", b"half", 4), (
            "it counts as a first read"
        )
        assert home.quarantine.confirm_unchanged("file", b"half", 5)

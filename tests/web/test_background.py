"""`peer run --web` restarts a dashboard that has died."""

from __future__ import annotations

from threading import Event
from unittest.mock import MagicMock

import pytest

from peer.web import background


@pytest.mark.parametrize(
    ("exit_code", "starts"), [(-9, 2), (1, 2), (0xC0000005, 2), (0, 1), (2, 1)]
)
def test_dashboard_restarts_only_after_a_crash(
    monkeypatch: pytest.MonkeyPatch, exit_code: int, starts: int
) -> None:
    popen = MagicMock()
    popen.return_value.__enter__.side_effect = [
        MagicMock(returncode=code) for code in (exit_code, 0)
    ]
    monkeypatch.setattr("subprocess.Popen", popen)
    monkeypatch.setattr(background, "RESTART_DELAY_S", 0)
    background._supervise_dashboard([], Event())
    assert popen.call_count == starts

"""Interactive commands stop waiting for an unresponsive shared folder after a timeout."""

from __future__ import annotations

import threading

import pytest

from peer.home import shared_folder
from peer.home.shared_folder import call_with_timeout
from soma_protocol.errors import MissingError, ShareUnavailableError


def test_call_that_finishes_in_time_returns_its_result_through_the_timeout_wrapper() -> None:
    assert call_with_timeout(lambda: [1, 2]) == [1, 2]
    assert call_with_timeout(lambda: None) is None


def test_timeout_wrapper_propagates_shared_folder_error_raised_by_the_call() -> None:
    def missing() -> None:
        raise MissingError("no such file")

    with pytest.raises(MissingError, match="no such file"):
        call_with_timeout(missing)


def test_hanging_call_times_out_with_shared_folder_unavailable_error(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(shared_folder, "DEFAULT_TIMEOUT_S", 0.1)
    done = threading.Event()
    with pytest.raises(ShareUnavailableError, match="is not responding"):
        call_with_timeout(done.wait)
    done.set()

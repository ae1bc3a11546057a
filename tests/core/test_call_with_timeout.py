"""A short look at the share, which is not waited for longer than a person would."""

from __future__ import annotations

import threading

import pytest

from peer.core import shared_folder
from peer.core.shared_folder import call_with_timeout
from soma_protocol.errors import MissingError, ShareUnavailableError


def test_what_is_seen_comes_back() -> None:
    assert call_with_timeout(lambda: [1, 2]) == [1, 2]
    assert call_with_timeout(lambda: None) is None


def test_a_fault_of_the_share_is_raised() -> None:
    def missing() -> None:
        raise MissingError("no such file")

    with pytest.raises(MissingError, match="no such file"):
        call_with_timeout(missing)


def test_a_share_that_stands_still_is_left(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_folder, "quick_look_seconds", 0.1)
    done = threading.Event()
    with pytest.raises(ShareUnavailableError, match="does not answer"):
        call_with_timeout(done.wait)
    done.set()

"""What tests of whole networks share: what verified once needs no second look, as in the simulator.

Copies of one network hold the same documents, and half of a tick is verifying them. The answers are
the same either way (`tests/property/test_remembered.py`).
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from protocol.cache import enable_cache


@pytest.fixture(autouse=True)
def verified_once() -> Iterator[None]:
    """Remember what verified, for one test: another one may change limits."""
    with enable_cache(4_000):
        yield

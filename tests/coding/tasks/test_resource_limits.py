"""Attempts and checks stop at the limits of their machine, and the limit is named."""

from __future__ import annotations

import pytest

from peer.engines.resource_limits import parse_limits


@pytest.mark.parametrize(("disk_mb", "floor_mb"), [(100, 16), (8_000, 400), (500_000, 2_048)])
def test_floor_scales_with_the_disk(disk_mb: int, floor_mb: int) -> None:
    assert parse_limits("").compute_floor_bytes(disk_mb << 20) == floor_mb << 20


@pytest.mark.parametrize("text", ["minutes", "minutes=0", "memory_mb=4G", "cores=2"])
def test_invalid_limits_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="NAME=NUMBER"):
        parse_limits(text)


def test_suggested_command_keeps_the_other_limits() -> None:
    limits = parse_limits("processes=9 minutes=5")
    assert parse_limits(limits.format_command().split()[-1]) == limits

"""Parse the setting `work.limits`, which bounds each attempt and each check on this machine."""

from __future__ import annotations

import re

from soma_protocol.records import NamedTuple

MIN_FLOOR_BYTES = 16 << 20
_MAX_FLOOR_BYTES = 2 << 30
_FLOOR_PERCENT = 5


class ResourceLimits(NamedTuple):
    """The limits of one attempt or check. Sizes are in MiB, and 0 derives one from the machine.

    Attributes:
        minutes: The duration of an attempt. That of a check is set in `.peer.toml`.
        free_disk_mb: The space that must stay free on the disk of the home.
    """

    minutes: int = 240
    memory_mb: int = 0
    processes: int = 2_048
    free_disk_mb: int = 0

    def compute_floor_bytes(self, disk_bytes: int) -> int:
        """Return the space that must stay free on a disk of some size."""
        default = min(max(disk_bytes * _FLOOR_PERCENT // 100, MIN_FLOOR_BYTES), _MAX_FLOOR_BYTES)
        return self.free_disk_mb << 20 or default

    def format_command(self) -> str:
        """Return the command that sets these limits."""
        changed = [
            f"{name}={value}"
            for name, value in self._asdict().items()
            if value != self._field_defaults[name]
        ]
        return f"peer config set work.limits {','.join(changed) or f'minutes={self.minutes}'}"


def parse_limits(text: str) -> ResourceLimits:
    """Parse text such as `minutes=480,memory_mb=8000`, or raise ValueError with advice."""
    values = {}
    for entry in text.replace(",", " ").split():
        name, _, number = entry.partition("=")
        if name not in ResourceLimits._fields or not re.fullmatch(r"[1-9][0-9]{0,8}", number):
            names = ", ".join(ResourceLimits._fields)
            raise ValueError(f"use NAME=NUMBER with a positive number, and a name from {names}")
        values[name] = int(number)
    return ResourceLimits(**values)


def check_limits(text: str) -> None:
    """Accept a valid value of `work.limits`."""
    parse_limits(text)

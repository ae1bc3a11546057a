"""The sample: a real network folder, byte for byte the same wherever and whenever it is made.

    python -m peer.demo.sample [DIR]                        sample_network, anew
    python -m peer.demo.sample --home HOME --network COPY   a home of its peers, for a copy

It is the day that `peer demo` plays (`peer.demo.script`), on a stopped clock and counted chance,
frozen before its last round: mail waits in inboxes, and one message in core's is forged. Only the
folder is under version control. To let its peers live on, use a copy, with a fresh home for each
copy (a home that knows less than its shared folder is a restored backup, and pauses):

    cp -r sample_network /tmp/copy
    python -m peer.demo.sample --home /tmp/home --network /tmp/copy
    peer inbox --home /tmp/home --as core
    peer tick --home /tmp/home --as core
    peer inbox --home /tmp/home --as core
    peer quarantine list --home /tmp/home --as core

Rules: nothing but `StoppedClock`, `CountedChance` and `demo_seed` may decide a byte of the shared
folder. THE KEYS ARE PUBLIC: anybody can compute them from this file. Nobody may use them for
anything else.
"""

from __future__ import annotations

import argparse
import hashlib
import os
import shutil
import sys
import tempfile
from collections.abc import Sequence
from dataclasses import replace

from peer.demo.fixture import STEWARD, DemoNetwork, OffsetClock
from peer.demo.script import ROUND_LEAD_MS, SCRIPT_DURATION_MS, DemoScript
from peer.storage.paths import IdentityRole, list_identities, save_identity
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.signing import Signer
from soma_registry import layout

FOLDER = "sample_network"
END_TIME_MS = 1_775_822_400_000  # 2026-04-10T12:00:00Z
PARTS: tuple[IdentityRole, ...] = ("peers", "stewards")


class StoppedClock:
    """A clock at which it is always the same moment."""

    def wall_ms(self) -> int:
        """See `Clock.wall_ms`."""
        return END_TIME_MS

    def monotonic_ms(self) -> int:
        """See `Clock.monotonic_ms`."""
        return SCRIPT_DURATION_MS + ROUND_LEAD_MS

    def boot_id(self) -> str:
        """See `Clock.boot`."""
        return "sample"


class DeterministicEntropy:
    """Bytes that look random and are the hashes of a name and a count."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._drawn = 0

    def random_bytes(self, size: int) -> bytes:
        """See `Entropy.draw`; each call begins a new block."""
        data = b""
        while len(data) < size:
            self._drawn += 1
            data += hashlib.sha256(f"soma demo chance {self._name} {self._drawn}".encode()).digest()
        return data[:size]


def derive_demo_seed(name: str) -> bytes:
    """The demo key of a name: no secret, so never a key of anything but the sample."""
    return hashlib.sha256(f"soma demo key {name}".encode()).digest()


def write_share(folder: str) -> None:
    """Make `folder` the sample share; UsageError where something else stands there."""
    _check_replaceable(folder)
    with tempfile.TemporaryDirectory(prefix="soma-sample-") as scratch:
        _home, share = _run_script(scratch)
        if os.path.isdir(folder):
            shutil.rmtree(folder)
        shutil.copytree(share, folder)


def write_home(home: str, copy: str) -> None:
    """Make `home` a home of the sample's peers and steward, bound to a copy of its shared folder.

    UsageError where `home` holds something, or `copy` is no sample that this code writes.
    """
    if os.path.lexists(home) and (not os.path.isdir(home) or os.listdir(home)):
        raise UsageError(f"{home} is not empty; name a new folder for the home")
    with tempfile.TemporaryDirectory(prefix="soma-sample-") as scratch:
        made, share = _run_script(scratch)
        if _read_marker(copy) != _read_marker(share):
            raise UsageError(f"{copy} is no copy of the sample; run `cp -r {FOLDER} {copy}` first")
        for part in PARTS:
            for _, identity in list_identities(made, part):
                save_identity(made, part, replace(identity, share=os.path.abspath(copy)))
        shutil.copytree(made, home, dirs_exist_ok=True)


def _run_script(scratch: str) -> tuple[str, str]:
    """The story up to its last round, below `scratch`; returns (home, share)."""
    home = os.path.join(scratch, "home")
    share = os.path.join(scratch, "share")
    clock = OffsetClock(StoppedClock(), SCRIPT_DURATION_MS + ROUND_LEAD_MS)
    stage = DemoNetwork(home, share, clock, DeterministicEntropy, derive_demo_seed)
    try:
        DemoScript(stage, lambda event: None).run_until_last_round()
    finally:
        stage.close()
    return home, share


def _check_replaceable(folder: str) -> None:
    """Only an empty folder, or a sample (of whatever version), is ever replaced."""
    if not os.path.lexists(folder) or (os.path.isdir(folder) and not os.listdir(folder)):
        return
    if os.path.islink(folder) or Signer(derive_demo_seed(STEWARD)).key.encode() not in _read_marker(
        folder
    ):
        raise UsageError(f"{folder} holds something that is no sample; name a new folder")


def _read_marker(folder: str) -> bytes:
    try:
        with open(os.path.join(folder, layout.MARKER), "rb") as file:
            return file.read()
    except OSError:
        return b""


def main(arguments: Sequence[str] | None = None) -> int:
    """The command; returns its exit code."""
    parser = argparse.ArgumentParser(prog="python -m peer.demo.sample", allow_abbrev=False)
    parser.description = "Write the sample network, or a home for a copy of it."
    parser.add_argument("folder", nargs="?", metavar="DIR", help=f"default {FOLDER}")
    parser.add_argument("--home", help="write a home of the sample's peers here instead")
    parser.add_argument(
        "--network", metavar="COPY", help="the copy of the shared folder it works on"
    )
    asked = parser.parse_args(arguments)
    if (asked.home is None) != (asked.network is None) or (asked.home and asked.folder):
        parser.error("give DIR alone, or --home and --network together")
    try:
        if asked.home is not None:
            write_home(asked.home, asked.network)
        else:
            write_share(asked.folder or FOLDER)
    except SomaError as error:
        sys.stderr.write(f"{error}\n")
        return error.exit_code
    except OSError as error:
        sys.stderr.write(f"it cannot be written there ({error}); name another folder\n")
        return 1
    sys.stdout.write(f"wrote {asked.home or asked.folder or FOLDER}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())

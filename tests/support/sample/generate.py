"""Generate the sample network, a real shared folder that is reproducible byte for byte.

    python -m tests.support.sample.generate [DIR]                       regenerate sample_network
    python -m tests.support.sample.generate --home HOME --network COPY  create a home for a copy

The sample is the result of `tests.support.sample.script`, run with a fixed clock and deterministic
entropy. Inboxes hold unread mail, including one forged message to core.
Only the shared folder is under version control.

To use the sample's peers, copy the folder and create a new home for each copy. A home that is
behind its shared folder looks like a restored backup, and pauses.

    cp -r sample_network /tmp/copy
    python -m tests.support.sample.generate --home /tmp/home --network /tmp/copy
    peer inbox --home /tmp/home --as core
    peer tick --home /tmp/home --as core
    peer inbox --home /tmp/home --as core
    peer message quarantine list --home /tmp/home --as core

`StoppedClock`, `DeterministicEntropy` and `derive_demo_seed` must be the only inputs to the
folder's content. THE KEYS ARE PUBLIC, because anyone can derive them from this file. Never use them
for anything else.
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

from peer.home.storage.paths import IdentityRole, list_identities, save_identity
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.signing import Signer
from soma_registry import layout
from tests.support.sample.network import STEWARD, DemoNetwork, OffsetClock
from tests.support.sample.script import ROUND_LEAD_MS, SCRIPT_DURATION_MS, SampleScript

FOLDER = "sample_network"
GENERATED_FOLDERS = ("charter/", "orders/", "peers/")
END_TIME_MS = 1_775_822_400_000  # 2026-04-10T12:00:00Z
ROLES: tuple[IdentityRole, ...] = ("peers", "stewards")


class StoppedClock:
    """A clock fixed at the sample network's end time, for reproducible output."""

    def wall_ms(self) -> int:
        """Return the fixed Unix time at which the sample ends."""
        return END_TIME_MS

    def monotonic_ms(self) -> int:
        """Return a fixed monotonic time, equal to the duration of the script."""
        return SCRIPT_DURATION_MS + ROUND_LEAD_MS

    def boot_id(self) -> str:
        """Return a fixed identifier of the system boot."""
        return "sample"


class DeterministicEntropy:
    """A reproducible source of pseudo-random bytes, hashed from a name and a counter."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._counter = 0

    def random_bytes(self, size: int) -> bytes:
        """Return the next `size` bytes. Each call starts a new SHA-256 block."""
        data = b""
        while len(data) < size:
            self._counter += 1
            data += hashlib.sha256(
                f"soma demo chance {self._name} {self._counter}".encode()
            ).digest()
        return data[:size]


def derive_demo_seed(name: str) -> bytes:
    """Derive a name's key seed. It is not secret and must be used only for the sample."""
    return hashlib.sha256(f"soma demo key {name}".encode()).digest()


def write_share(folder: str) -> None:
    """Write the sample's shared folder to `folder`, replacing that of an earlier one.

    Other entries, such as the README and the agents, are kept.

    Raises:
        UsageError: The path holds something other than a sample network.
    """
    _check_replaceable(folder)
    with tempfile.TemporaryDirectory(prefix="soma-sample-") as scratch:
        _home, share = _run_script(scratch)
        for name in GENERATED_FOLDERS:
            if os.path.isdir(path := os.path.join(folder, name)):
                shutil.rmtree(path)
        shutil.copytree(share, folder, dirs_exist_ok=True)


def write_home(home: str, copy: str) -> None:
    """Create a home with the sample's peers and steward, bound to a copy of its shared folder.

    Args:
        home: A new or empty directory.
        copy: The path of the copied shared folder.

    Raises:
        UsageError: `home` is not empty, or `copy` is not a copy of the current sample.
    """
    if os.path.lexists(home) and (not os.path.isdir(home) or os.listdir(home)):
        raise UsageError(f"{home} is not empty; specify a new folder for the home")
    with tempfile.TemporaryDirectory(prefix="soma-sample-") as scratch:
        generated_home, share = _run_script(scratch)
        if _read_marker(copy) != _read_marker(share):
            raise UsageError(
                f"{copy} is not a copy of the sample; run `cp -r {FOLDER} {copy}` first"
            )
        for role in ROLES:
            for _, identity in list_identities(generated_home, role):
                save_identity(generated_home, role, replace(identity, share=os.path.abspath(copy)))
        shutil.copytree(generated_home, home, dirs_exist_ok=True)


def _run_script(scratch: str) -> tuple[str, str]:
    """Run the script in `scratch`; return the home and share paths."""
    home = os.path.join(scratch, "home")
    share = os.path.join(scratch, "share")
    clock = OffsetClock(StoppedClock(), SCRIPT_DURATION_MS + ROUND_LEAD_MS)
    network = DemoNetwork(
        home, share, clock, DeterministicEntropy, derive_demo_seed, encrypted=False
    )
    try:
        SampleScript(network).run()
    finally:
        network.close()
    return home, share


def _check_replaceable(folder: str) -> None:
    """Raise UsageError unless `folder` is missing, empty, or a sample of any version."""
    if not os.path.lexists(folder) or (os.path.isdir(folder) and not os.listdir(folder)):
        return
    steward_key = Signer(derive_demo_seed(STEWARD)).key.encode()
    if os.path.islink(folder) or steward_key not in _read_marker(folder):
        raise UsageError(f"{folder} exists and is not a sample network; specify a new folder")


def _read_marker(folder: str) -> bytes:
    try:
        with open(os.path.join(folder, layout.MARKER), "rb") as file:
            return file.read()
    except OSError:
        return b""


def main(arguments: Sequence[str] | None = None) -> int:
    """Write the sample network or a home for it, and return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.support.sample.generate", allow_abbrev=False
    )
    parser.description = "Write the sample network, or a home for a copy of it."
    parser.add_argument("folder", nargs="?", metavar="DIR", help=f"default {FOLDER}")
    parser.add_argument(
        "--home", help="create a home for the sample's peers in this folder instead"
    )
    parser.add_argument(
        "--network",
        metavar="COPY",
        help="the copy of the sample's shared folder that the home uses",
    )
    options = parser.parse_args(arguments)
    if (options.home is None) != (options.network is None) or (options.home and options.folder):
        parser.error("specify either DIR, or both --home and --network")
    try:
        if options.home is not None:
            write_home(options.home, options.network)
        else:
            write_share(options.folder or FOLDER)
    except SomaError as error:
        sys.stderr.write(f"{error}\n")
        return error.exit_code
    except OSError as error:
        sys.stderr.write(f"cannot write the sample ({error}); specify another folder\n")
        return 1
    sys.stdout.write(f"wrote {options.home or options.folder or FOLDER}\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())

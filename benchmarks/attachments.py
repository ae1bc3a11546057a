"""Sending and receiving a 64 MiB attachment, compared with `cp` and `fsync`."""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.measure import Target, Trial, compare, measure, print_verdict
from benchmarks.network import Network, temporary_network
from peer.bus.mail.attachments import make_file_source
from peer.bus.mail.save_attachments import save_attachments
from peer.bus.mail.send import send_items
from peer.home.local_peer import LocalPeer
from peer.service.tick.phases import run_tick
from soma_protocol.messages import Note

FILE_BYTES = 64 * 1024 * 1024
SMALL_FILE_BYTES = 1024 * 1024
ROUNDS = 5
MAX_EXTRA_MEMORY_BYTES = 32 * 1024 * 1024
COPY_ONCE = "one synced copy"
COPY_TWICE = "two synced copies"
SEND = "sending"
RECEIVE = "receiving"
TARGETS = (
    f"{SEND}: at most twice as long as {COPY_TWICE}",
    f"{RECEIVE}: at most twice as long as {COPY_ONCE}",
    (
        f"peak memory: at most {MAX_EXTRA_MEMORY_BYTES >> 20} MiB more than for a "
        f"{SMALL_FILE_BYTES >> 20} MiB file"
    ),
)


def run(rounds: int) -> None:
    """Print the send and receive times and the peak memory use."""
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="soma-benchmark-"))
        transfer = _FileTransfer(
            stack.enter_context(temporary_network(("core", "librarian"), parent=folder)), folder
        )
        size = f"a file of {FILE_BYTES >> 20} MiB"
        trials: dict[str, Trial] = {COPY_TWICE: transfer.copy_twice, SEND: transfer.send}
        compare(f"{size}, sent", COPY_TWICE, trials, [Target(SEND, at_most=2)], rounds)
        trials = {COPY_ONCE: transfer.copy_once, RECEIVE: transfer.receive}
        compare(f"{size}, received", COPY_ONCE, trials, [Target(RECEIVE, at_most=2)], rounds)
    small = measure_peak_memory(SMALL_FILE_BYTES)
    large = measure_peak_memory(FILE_BYTES)
    print(f"\n  peak memory: {small >> 20} MiB for 1 MiB, {large >> 20} MiB for {size}")
    extra_bytes = large - small
    measured = f"{max(extra_bytes, 0) >> 20} MiB more"
    bound = f"at most {MAX_EXTRA_MEMORY_BYTES >> 20} MiB more"
    print_verdict("peak memory", bound, measured, extra_bytes <= MAX_EXTRA_MEMORY_BYTES)


class _FileTransfer:
    """Trials that copy or send the file; each one cleans up after itself."""

    def __init__(self, network: Network, folder: str) -> None:
        self._core = network.peers["core"]
        self._librarian = network.peers["librarian"]
        self._folder = folder
        self.path = os.path.join(folder, "file")
        _write_random_file(self.path, FILE_BYTES)

    def copy_once(self) -> float:
        return measure(lambda: self._copy("copy")) + self._delete_copies("copy")

    def copy_twice(self) -> float:
        seconds = measure(lambda: self._copy("one")) + measure(lambda: self._copy("two"))
        return seconds + self._delete_copies("one", "two")

    def send(self) -> float:
        seconds = measure(lambda: _send(self._core, self.path))
        self._clean_up()
        return seconds

    def receive(self) -> float:
        _send(self._core, self.path)
        os.sync()
        seconds = measure(lambda: _receive(self._librarian))
        self._clean_up()
        return seconds

    def _clean_up(self) -> None:
        _receive(self._librarian, allow_empty=True)
        run_tick(self._core)
        for peer in (self._core, self._librarian):
            for name in peer.blobs.list_sizes():
                peer.blobs.delete(name)

    def _copy(self, name: str) -> None:
        path = os.path.join(self._folder, name)
        shutil.copyfile(self.path, path)
        descriptor = os.open(path, os.O_RDWR)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)

    def _delete_copies(self, *names: str) -> float:
        for name in names:
            os.unlink(os.path.join(self._folder, name))
        return 0.0


def _write_random_file(path: str, size: int) -> None:
    with open(path, "wb") as file:
        file.writelines(os.urandom(SMALL_FILE_BYTES) for _ in range(size // SMALL_FILE_BYTES))
        file.flush()
        os.fsync(file.fileno())


def _send(author: LocalPeer, path: str) -> None:
    note = [Note(text="the file")]
    if send_items(author, ["librarian"], note, files=[make_file_source(path)]).state != "delivered":
        raise RuntimeError("the message was not delivered")


def _receive(recipient: LocalPeer, *, allow_empty: bool = False) -> None:
    report = run_tick(recipient)
    if report.received != 1 and not allow_empty:
        raise RuntimeError(f"the message was not received: {report.problems}")


def measure_peak_memory(size: int) -> int:
    """Return the peak memory, in bytes, of a process that sends, receives and saves a file."""
    command = [sys.executable, "-m", "benchmarks.attachments", str(size)]
    return int(subprocess.run(command, check=True, capture_output=True, text=True).stdout)


def _transfer_file(size: int) -> int:
    with tempfile.TemporaryDirectory(prefix="soma-benchmark-") as folder:
        path = os.path.join(folder, "file")
        _write_random_file(path, size)
        with temporary_network(("core", "librarian"), parent=folder) as network:
            _send(network.peers["core"], path)
            recipient = network.peers["librarian"]
            _receive(recipient)
            (message,) = recipient.home.messages.list_inbox(include_read=True)
            (saved,) = save_attachments(recipient, message, folder)
            if Path(saved.path).stat().st_size != size:
                raise RuntimeError("the saved file has the wrong size")
    kibibytes = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return kibibytes * (1 if sys.platform == "darwin" else 1024)


if __name__ == "__main__":
    sys.stdout.write(f"{_transfer_file(int(sys.argv[1]))}\n")

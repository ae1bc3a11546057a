"""Five peers that run as real processes on several mounts of one store.

`ProcessCluster` creates a network and spreads its peers over the mounts. In `exchange_messages` and
`tick`, all peers act concurrently. `settle` ticks until everything is delivered, and
`assert_consistent` checks the delivery guarantees.
"""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

from peer.bus.mail.send import send_items
from peer.home import keys
from peer.home.clock import SystemClock, SystemEntropy
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.shared_folder import MAX_STALL_MS, open_share
from peer.home.storage.paths import select_identity
from peer.home.tick_report import TickReport
from peer.membership.join import join_network
from peer.membership.stewards.admission import admit_peer
from peer.membership.stewards.create_network import create_network
from peer.membership.stewards.signing import SigningSession
from peer.membership.stewards.store import FolderArchive
from peer.service.tick.phases import run_tick
from soma_protocol.errors import SomaError
from soma_protocol.messages import Note
from soma_protocol.page import ALL
from tests.drives import request_counts
from tests.support import homes
from tests.support.faulty_share import FaultyShare
from tests.support.fork_server import start_server
from tests.support.network import FIVE_PEERS
from tests.support.peer_cli import CliResult, PeerCli
from tests.support.polling import WaitTimeoutError, pause, wait_until

SHARE_FAILED = 5
REQUEST_TOLERANCE = 10  # Or an eighth of the count if larger, since caches expire unpredictably.
MAX_RECEIVE_TICKS = 100
EXTRA_MESSAGES = 60
SUCCESS = (0,)
SUCCESS_OR_SHARE_FAILED = (0, SHARE_FAILED)  # Allowed while the drive is faulty.
MAX_CONCURRENT_COMMANDS = 20

Command = tuple[str, ...]  # The peer, the subcommand and its arguments.
RunningCommand = tuple[Command, Future[CliResult]]


class ProcessCluster:
    """A network of five peers, with a record of the messages that each one should receive.

    Args:
        base: A directory for the home.
        mounts: The mount points of the store.
        steward_mount: The steward's path to the store; the first mount by default.
        cache_delay_s: How long a mount may serve stale data. Rounds wait a fraction of this.
        exit_codes: The exit codes allowed for ticks when no fault is injected.
        max_settle_rounds: The maximum number of rounds in `settle`.
        warm: Whether to run commands through the fork server; see `PeerCli`.
    """

    def __init__(
        self,
        base: Path,
        mounts: Sequence[Path],
        *,
        steward_mount: Path | None = None,
        cache_delay_s: float = 0,
        exit_codes: Collection[int] = SUCCESS,
        max_settle_rounds: int = 12,
        warm: bool = True,
    ) -> None:
        self.cli = PeerCli(base, warm=warm)
        if warm:
            start_server()
        # One thread waits for each process.
        self._pool = ThreadPoolExecutor(MAX_CONCURRENT_COMMANDS)
        self.mount_by_peer = {name: mounts[i % len(mounts)] for i, name in enumerate(FIVE_PEERS)}
        self.cache_delay_s = cache_delay_s
        self.exit_codes = exit_codes
        self.max_settle_rounds = max_settle_rounds
        self.sent: list[tuple[str, Collection[str], str]] = []  # (author, recipients, text)
        self.processed = 0
        self.failed_ticks = 0
        self.problems: list[str] = []
        self._create_network(steward_mount or mounts[0])

    def _create_network(self, steward_mount: Path) -> None:
        home = str(self.cli.home)
        clock = SystemClock()
        entropy = SystemEntropy()
        create_network(home, str(steward_mount), "lab", "kay", None, clock, entropy)
        folder, identity = select_identity(home, "stewards", None, None)
        signing = SigningSession(
            home=home,
            identity=identity,
            archive=FolderArchive(folder),
            share=open_share(str(steward_mount), "kay"),
            clock=clock,
            entropy=entropy,
            unlock=lambda: keys.load_key(folder),
        )
        for name, mount in self.mount_by_peer.items():
            self._retry(partial(join_network, home, str(mount), name, None, clock, entropy))
        for name in self.mount_by_peer:
            self._retry(partial(admit_peer, signing, name, None, reuse=False, confirm=_refuse))
        self._retry(self.tick)

    def _retry[T](self, action: Callable[[], T]) -> T:
        """Retry an action for a while, since one mount may see another's writes late."""

        def attempt() -> list[T]:
            with suppress(SomaError, AssertionError):
                return [action()]
            return []

        with suppress(WaitTimeoutError):
            return wait_until(attempt, timeout_s=3 * self.cache_delay_s, interval_s=1)[0]
        return action()

    def start_commands(self, commands: Sequence[Command]) -> list[RunningCommand]:
        """Start the commands concurrently."""
        return [
            (
                (name, subcommand, *args),
                self._pool.submit(self.cli.run, (subcommand, "--as", name, *args)),
            )
            for name, subcommand, *args in commands
        ]

    def finish_commands(
        self, running: Sequence[RunningCommand], exit_codes: Collection[int] = ()
    ) -> list[CliResult]:
        """Wait for the commands. Ticks must exit with one of `exit_codes`, others with 0."""
        exit_codes = exit_codes or self.exit_codes
        results = [process.result() for _, process in running]
        for (command, _), result in zip(running, results, strict=True):
            assert "Traceback" not in result.stderr, (command, result.stderr)
            assert result.exit_code in (exit_codes if command[1] == "tick" else SUCCESS), (
                command,
                result,
            )
            if result.exit_code:
                self.failed_ticks += 1
                self.problems.append(result.stderr)
            elif command[1] == "tick":
                self.processed += result.json["processed"]
                self.problems += result.json["problems"]
        return results

    def tick(
        self, exit_codes: Collection[int] = (), names: Collection[str] = FIVE_PEERS
    ) -> list[CliResult]:
        """Run one tick of each named peer concurrently."""
        return self.finish_commands(self.start_commands(make_tick_commands(names)), exit_codes)

    def exchange_messages(self, label: str, exit_codes: Collection[int] = ()) -> None:
        """Concurrently let every peer message all others and tick, and two share an insight."""
        commands: list[Command] = []
        for name in FIVE_PEERS:
            others = [other for other in FIVE_PEERS if other != name]
            self.sent.append((name, others, f"{label} from {name}"))
            commands.append((name, "send", ",".join(others), f"{label} from {name}"))
            if name in (FIVE_PEERS[0], FIVE_PEERS[-1]):
                self.sent.append((name, others, f"{label}, known to {name}"))
                commands.append(
                    (name, "knowledge", "add", f"{label}, known to {name}", "--topic", "drives")
                )
        self.finish_commands(self.start_commands([*commands, *make_tick_commands()]), exit_codes)

    def settle(self, exit_codes: Collection[int] = ()) -> int:
        """Tick until all messages are processed and acknowledged; return the number of rounds."""
        for number in range(1, self.max_settle_rounds + 1):
            pause(self.cache_delay_s / 4, "the mounts' caches expire")
            self.tick(exit_codes)
            if not self.list_unacknowledged() and self.list_missing() == []:
                return number
        return self.max_settle_rounds

    def open_peer(self, name: str) -> LocalPeer:
        """Open a peer with a wrapper that records its calls to the shared folder."""
        peer = open_peer(*select_identity(str(self.cli.home), "peers", name, None))
        peer.raw_share = FaultyShare(peer.raw_share, [])
        return peer

    def inspect_peer[T](self, name: str, query: Callable[[LocalPeer], T]) -> T:
        """Open a peer, return the result of `query` on it and close it."""
        peer = self.open_peer(name)
        try:
            return query(peer)
        finally:
            peer.home.close()

    def list_expected(self, name: str) -> list[str]:
        """Return the messages that a peer must have processed exactly once."""
        return sorted(
            f"{author}: {text}" for author, recipients, text in self.sent if name in recipients
        )

    def list_missing(self) -> list[str]:
        """Return the messages that were sent but not processed yet."""
        missing = []
        for name in FIVE_PEERS:
            processed = self.inspect_peer(name, homes.list_processed_texts)
            missing += [
                f"{name} lacks {text}" for text in self.list_expected(name) if text not in processed
            ]
        return missing

    def list_unacknowledged(self) -> list[str]:
        """Return "author → recipient" for each stream with unacknowledged messages."""
        pairs = [(name, to) for name in FIVE_PEERS for to in (*FIVE_PEERS, ALL) if to != name]
        return [
            f"{name} → {to}"
            for name, to in pairs
            if self.inspect_peer(name, partial(_has_pending, to=to))
        ]

    def assert_consistent(self) -> None:
        """Assert that nothing is lost, duplicated, pending or quarantined, and no problem arose."""
        for name in FIVE_PEERS:
            assert self.inspect_peer(name, homes.list_processed_texts) == self.list_expected(name)
            assert self.inspect_peer(name, homes.get_problem_history) == {}
            assert self.inspect_peer(name, homes.list_quarantined) == []
        assert self.list_unacknowledged() == []
        assert self.processed <= sum(len(self.list_expected(name)) for name in FIVE_PEERS)

    def measure_idle_tick(self) -> str:
        """Return a summary of the time and the shared-folder calls of an idle tick."""
        durations_ms = []
        calls = []
        for name in FIVE_PEERS:
            peer = self.open_peer(name)
            started = time.monotonic()
            report = self._retry(partial(run_tick, peer))
            durations_ms.append((time.monotonic() - started) * 1000)
            assert (report.received, report.processed, report.quarantined) == (0, 0, 0)
            assert isinstance(peer.raw_share, FaultyShare)
            calls.append(len(peer.raw_share.calls))
            peer.home.close()
        started = time.monotonic()
        replace(self.cli, warm=False).run(("tick", "--as", FIVE_PEERS[0]))
        process_ms = (time.monotonic() - started) * 1000
        return (
            f"idle tick {statistics.median(durations_ms):.0f} ms (at most {max(durations_ms):.0f}),"
            f" {statistics.median(calls):.0f} calls; as a process {process_ms:.0f} ms"
        )

    def check_request_counts(self) -> str:
        """Check the file server requests of ticks and sends, and return a summary.

        The counts must not grow after `EXTRA_MESSAGES` more messages, which shows that no operation
        touches finished messages.
        """
        initial = self._sample_request_counts("before")
        for number in range(EXTRA_MESSAGES):
            self._send(f"one of many, {number}")
        allowed = {
            operation: count + max(REQUEST_TOLERANCE, count // 8)
            for operation, count in initial.items()
        }
        latest = self._sample_request_counts("after")
        # On a busy machine, caches can expire during all three samples. That adds requests only
        # occasionally, whereas real growth would show in every retry.
        for number in range(3):
            if any(latest[operation] > allowed[operation] for operation in latest):
                later = self._sample_request_counts(f"later {number}")
                latest = {
                    operation: min(latest[operation], later[operation]) for operation in latest
                }
        for operation, count in latest.items():
            assert count <= allowed[operation], (operation, initial, latest)
            assert count <= request_counts.get_limits()[operation], (operation, initial, latest)
        self.assert_consistent()
        summary = ", ".join(
            f"{operation} {initial[operation]} ({latest[operation]})" for operation in initial
        )
        return f"server requests initially (and after {EXTRA_MESSAGES} more messages): {summary}"

    def _sample_request_counts(self, label: str) -> dict[str, int]:
        """Return each operation's lowest count in three samples, to discount cache expiry."""
        samples = []
        for number in range(3):
            self.settle()
            idle = request_counts.count_during(partial(self._run_as_peer, FIVE_PEERS[0], run_tick))
            sent = self._send(f"a message {label}, {number}")
            before = self.processed
            for _ in range(MAX_RECEIVE_TICKS):
                pause(self.cache_delay_s / 8, "the mounts' caches expire")
                received = request_counts.count_during(
                    partial(self._run_as_peer, FIVE_PEERS[1], run_tick)
                )
                if self.processed > before:
                    break
                self._run_as_peer(FIVE_PEERS[0], run_tick)  # A send may only queue its message.
            assert self.processed > before, self.problems
            samples.append({"idle tick": idle, "send": sent, "receiving tick": received})
        self.settle()
        return {operation: min(sample[operation] for sample in samples) for operation in samples[0]}

    def _send(self, text: str) -> int:
        """Send a message from the first peer to the second and return the number of requests."""
        author, recipient = FIVE_PEERS[:2]
        self.sent.append((author, [recipient], text))

        def send(peer: LocalPeer) -> None:
            if error := send_items(peer, [recipient], [Note(text=text)]).error:
                self.problems.append(f"a message was queued: {error}")

        return request_counts.count_during(partial(self._run_as_peer, author, send))

    def _run_as_peer(self, name: str, action: Callable[[LocalPeer], object]) -> None:
        peer = self.open_peer(name)
        try:
            result = action(peer)
        finally:
            peer.home.close()
        self.processed += result.processed if isinstance(result, TickReport) else 0


def make_tick_commands(names: Collection[str] = FIVE_PEERS) -> list[Command]:
    """Return a tick command for each named peer."""
    return [(name, "tick", "--json") for name in names]


def _refuse(prompt: object) -> bool:
    """Decline any confirmation prompt."""
    return False


def _has_pending(peer: LocalPeer, to: str) -> bool:
    """Return whether a peer has unsent or unacknowledged items for a recipient."""
    if to == ALL:
        return homes.count_waiting(peer, ALL) > 0
    address = peer.full_address(to)
    return homes.count_open_pages(peer, address) + homes.count_waiting(peer, address) > 0


def run_delivery_scenario(cluster: ProcessCluster, rounds: int = 2) -> str:
    """Exchange messages, settle, check consistency and return a summary."""
    started = time.monotonic()
    for number in range(rounds):
        cluster.exchange_messages(f"round {number}")
        pause(cluster.cache_delay_s / 4, "the mounts' caches expire")
    settle_rounds = cluster.settle()
    cluster.assert_consistent()
    return (
        f"{len(cluster.sent)} messages in {rounds} rounds, settled after {settle_rounds} more,"
        f" {time.monotonic() - started:.0f} s; {cluster.failed_ticks} ticks failed;"
        f" {cluster.measure_idle_tick()}"
    )


def _open_locally(mount: Path, path: Path) -> AbstractContextManager[object]:
    return path.open("rb")


def run_open_files_scenario(
    cluster: ProcessCluster,
    open_file: Callable[[Path, Path], AbstractContextManager[object]] = _open_locally,
    label: str = "",
) -> str:
    """Exchange messages while all files are held open on every mount, as by a virus scanner.

    On a Windows share, even a Linux client can neither replace nor delete such files.

    Args:
        cluster: The cluster under test.
        open_file: Opens a file, given its mount point and its path.
        label: A suffix for the messages and the summary.
    """
    failed_before = cluster.failed_ticks
    with ExitStack() as held:
        count = 0
        for mount in sorted(set(cluster.mount_by_peer.values())):
            for path in [path for path in mount.glob("peers/**/*") if path.is_file()]:
                with suppress(OSError):  # A cached listing may include deleted files.
                    held.enter_context(open_file(mount, path))
                    count += 1
        assert count, "nothing could be held open"
        for number in range(2):
            cluster.exchange_messages(
                f"while files are held{label}, {number}", SUCCESS_OR_SHARE_FAILED
            )
    # The server may still hold closed handles.
    settle_rounds = cluster.settle(SUCCESS_OR_SHARE_FAILED)
    cluster.assert_consistent()
    failed_ticks = cluster.failed_ticks - failed_before
    return (
        f"{count} files held open{label}: {failed_ticks} ticks failed, settled after "
        f"{settle_rounds} rounds"
    )


def run_hung_server_scenario(
    cluster: ProcessCluster, stop: Callable[[], object], resume: Callable[[], object]
) -> str:
    """Check that ticks time out while the server is stopped, and that nothing is lost."""
    for name in FIVE_PEERS:
        others = [other for other in FIVE_PEERS if other != name]
        cluster.sent.append((name, others, f"before the hang, from {name}"))
    cluster.finish_commands(
        cluster.start_commands(
            [
                (name, "send", ",".join(recipients), text)
                for name, recipients, text in cluster.sent[-len(FIVE_PEERS) :]
            ]
        )
    )
    stop()
    cluster.sent.append((FIVE_PEERS[0], FIVE_PEERS[1:2], "during the hang"))
    try:
        running = cluster.start_commands(
            [(FIVE_PEERS[0], "send", FIVE_PEERS[1], "during the hang"), *make_tick_commands()]
        )
        with suppress(WaitTimeoutError):
            wait_until(
                lambda: all(item.done() for _, item in running), timeout_s=MAX_STALL_MS / 1000 + 15
            )
    finally:
        resume()  # A process blocked on a FUSE mount cannot exit until the server resumes.
    # The first result is from `send`, which queues the message and returns.
    _, *results = cluster.finish_commands(running, SUCCESS_OR_SHARE_FAILED)
    timed_out = [
        item
        for item in results
        if item.exit_code == SHARE_FAILED and "has not responded" in item.stderr
    ]
    assert timed_out, results
    settle_rounds = cluster.settle()
    cluster.assert_consistent()
    return (
        f"{len(timed_out)} of {len(results)} ticks timed out, settled after {settle_rounds} rounds"
    )


def encode_result(cluster: ProcessCluster, summary: str) -> str:
    """Encode the summary and problems as one line of JSON for the host."""
    return json.dumps({"summary": summary, "problems": sorted(set(cluster.problems))[:20]})

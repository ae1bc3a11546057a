"""Message latency between two `peer run` daemons, and the resource use of an idle daemon."""

from __future__ import annotations

import json
import os
import select
import sqlite3
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from statistics import median, quantiles

from benchmarks.measure import format_seconds, print_verdict
from benchmarks.network import KIBIBYTE, Network, make_notes, temporary_network
from peer.bus.mail.send import send_items
from peer.home.local_peer import open_peer
from peer.home.storage.paths import DATABASE_FILE, select_identity

ROUNDS = 200  # Each candidate delivers one message per round.
MAX_MEDIAN_SECONDS = 0.050
MAX_P99_SECONDS = 0.500
POLL_SECONDS = 2
POLL_MESSAGES = 12
MAX_POLL_INTERVALS = 1.2
IDLE_SECONDS = 120
MAX_CPU_FRACTION = 0.002
MAX_GROWTH_KIB = 1024
TIMEOUT_SECONDS = 30
PAUSE_SECONDS = 0.15  # Between messages, so that they do not arrive in bursts.
ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
TARGETS = (
    (
        f"send-to-processed latency: median at most {MAX_MEDIAN_SECONDS * 1000:.0f} ms, p99 "
        f"{MAX_P99_SECONDS * 1000:.0f} ms"
    ),
    f"with polling: at most {MAX_POLL_INTERVALS} × the interval",
    (
        f"idle: at most {MAX_CPU_FRACTION:.1%} of a core, constant memory, no writes between "
        "heartbeats"
    ),
)


def run(rounds: int) -> None:
    """Print the latency with notifications and with polling, and the idle resource use."""
    with temporary_network(("core", "librarian")) as network:
        for peer in network.peers.values():
            peer.home.close()
        with run_service(network):
            _measure_notified_latency(network, rounds)
        polling = {"PEER_RUN_WATCH": "polling", "PEER_RUN_POLL_S": str(POLL_SECONDS)}
        with run_service(network, **polling):
            _measure_polling_latency(network)
        with run_service(network, "--cron", "0 0 29 2 *") as process:
            _measure_idle_daemon(network, process.pid)


def _measure_notified_latency(network: Network, rounds: int) -> None:
    maildir = os.path.join(os.path.dirname(network.home), "maildir")
    times: dict[str, list[float]] = {"ours": [], "a script with watchdog on a Maildir": []}
    with _run_baseline_watcher(maildir) as database, _Sender(network) as sender:
        for index in range(rounds + 1):
            ours = sender.measure_latency()
            baseline = _measure_baseline_latency(maildir, database, index)
            if index:
                for samples, seconds in zip(times.values(), (ours, baseline), strict=True):
                    samples.append(seconds)
    print(f"\nTime from the return of `send` until 1 KiB is processed ({rounds} messages)\n")
    for name, samples in times.items():
        print(f"  {name:38}  {_format_percentiles(samples)}")
    print()
    samples = times["ours"]
    _print_latency_verdict("median", MAX_MEDIAN_SECONDS, median(samples))
    _print_latency_verdict("p99", MAX_P99_SECONDS, _p99(samples))


def _measure_polling_latency(network: Network) -> None:
    with _Sender(network) as sender:
        samples = []
        for index in range(POLL_MESSAGES):
            time.sleep(POLL_SECONDS * index / POLL_MESSAGES)  # Vary the phase within the interval.
            samples.append(sender.measure_latency())
    print(f"\nLatency when polling every {POLL_SECONDS} s ({POLL_MESSAGES} messages)\n")
    print(f"  {'ours':38}  {_format_percentiles(samples)}\n")
    _print_latency_verdict("slowest", POLL_SECONDS * MAX_POLL_INTERVALS, max(samples))


def _measure_idle_daemon(network: Network, parent: int) -> None:
    time.sleep(10)  # Let start-up work finish.
    pids = [parent, _list_children(parent)[0]]
    files = _snapshot_files(network)
    memory_before = [_read_rss_kib(pid) for pid in pids]
    cpu_before = _read_cpu_seconds(pids)
    started = time.monotonic()
    time.sleep(IDLE_SECONDS)
    cpu_fraction = (_read_cpu_seconds(pids) - cpu_before) / (time.monotonic() - started)
    memory_after = [_read_rss_kib(pid) for pid in pids]
    changed = _snapshot_files(network) ^ files
    print(f"\n`peer run`, idle for {IDLE_SECONDS} s: supervisor and one child together\n")
    print(
        f"  memory {sum(memory_before) / 1024:.1f} MiB, then {sum(memory_after) / 1024:.1f} MiB\n"
    )
    print_verdict(
        "CPU use",
        f"at most {MAX_CPU_FRACTION:.1%}",
        f"{cpu_fraction:.3%}",
        cpu_fraction <= MAX_CPU_FRACTION,
    )
    growth_kib = sum(memory_after) - sum(memory_before)
    print_verdict(
        "memory growth",
        f"at most {MAX_GROWTH_KIB} KiB",
        f"{growth_kib} KiB",
        growth_kib <= MAX_GROWTH_KIB,
    )
    names = sorted({os.path.basename(path) for path, _ in changed})
    print_verdict("files written", "none", f"{len(names)} {' '.join(names)}".strip(), not changed)


class _Sender:
    """Sends messages as `core` and polls the database of `librarian` for them."""

    def __init__(self, network: Network) -> None:
        self._core = open_peer(*select_identity(network.home, "peers", "core", None))
        folder, _ = select_identity(network.home, "peers", "librarian", None)
        self._home = _open_read_only(os.path.join(folder, DATABASE_FILE))

    def __enter__(self) -> _Sender:
        return self

    def __exit__(self, *raised: object) -> None:
        self._core.home.close()
        self._home.close()

    def measure_latency(self) -> float:
        """Send a message and return the seconds from the return of `send` until it is processed."""
        time.sleep(PAUSE_SECONDS)
        sent = send_items(self._core, ["librarian"], make_notes(1))
        if sent.state != "delivered":
            raise RuntimeError(f"the message was {sent.state}, not delivered")
        return _wait_for_row(
            self._home, "SELECT 1 FROM item WHERE id = ? AND state = 'processed'", sent.ids[0]
        )


def _wait_for_row(db: sqlite3.Connection, query: str, value: str) -> float:
    started = time.perf_counter()
    while db.execute(query, (value,)).fetchone() is None:
        if time.perf_counter() - started > TIMEOUT_SECONDS:
            raise RuntimeError(f"the message was not processed within {TIMEOUT_SECONDS} s")
        time.sleep(0.0005)
    return time.perf_counter() - started


def _open_read_only(path: str) -> sqlite3.Connection:
    return sqlite3.connect(f"file:{path}?mode=ro", uri=True, isolation_level=None)


@contextmanager
def run_service(
    network: Network, *options: str, **variables: str
) -> Iterator[subprocess.Popen[str]]:
    """Run `peer run`, and yield its process after the first tick of every peer."""
    environment = {**os.environ, **variables, "PEER_HOME": network.home, "PYTHONPATH": ROOT}
    command = [sys.executable, "-m", "peer", "run", "--json", *options]
    with ExitStack() as stack:
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, env=environment
        )
        stack.enter_context(process)
        stack.callback(process.terminate)
        assert process.stdout is not None
        waiting = set(network.peers)
        while waiting:
            if not (line := process.stdout.readline()):
                raise RuntimeError("`peer run` did not start")
            waiting.discard(json.loads(line)["peer"])
        stack.enter_context(_discard_output(process))
        yield process


@contextmanager
def _discard_output(process: subprocess.Popen[str]) -> Iterator[None]:
    """Discard a process's further output so that it cannot block on a full pipe."""
    assert process.stdout is not None
    drain = subprocess.Popen(["cat"], stdin=process.stdout, stdout=subprocess.DEVNULL)
    try:
        yield
    finally:
        drain.kill()
        drain.wait()


@contextmanager
def _run_baseline_watcher(maildir: str) -> Iterator[sqlite3.Connection]:
    """Run the baseline watcher and yield a connection to its database."""
    for part in ("tmp", "new"):
        os.makedirs(os.path.join(maildir, part))
    database = os.path.join(maildir, "messages.db")
    process = subprocess.Popen(
        [sys.executable, "-m", "benchmarks.baselines.watcher", maildir, database],
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
    )
    with process:
        try:
            assert process.stdout is not None
            select.select([process.stdout], [], [], TIMEOUT_SECONDS)
            process.stdout.readline()
            db = _open_read_only(database)
            yield db
            db.close()
        finally:
            process.kill()


def _measure_baseline_latency(maildir: str, db: sqlite3.Connection, number: int) -> float:
    time.sleep(PAUSE_SECONDS)
    name = f"{number:08}"
    temporary, final = (os.path.join(maildir, part, name) for part in ("tmp", "new"))
    with open(temporary, "wb") as file:
        file.write(name.encode().ljust(KIBIBYTE, b"x"))
        file.flush()
        os.fsync(file.fileno())
    os.rename(temporary, final)
    return _wait_for_row(db, "SELECT 1 FROM message WHERE id = ?", name)


def _p99(samples: list[float]) -> float:
    return quantiles(samples, n=100, method="inclusive")[98]


def _format_percentiles(samples: list[float]) -> str:
    cells = (("median", median(samples)), ("p99", _p99(samples)), ("slowest", max(samples)))
    return "  ".join(f"{name} {format_seconds(value):>8}" for name, value in cells)


def _print_latency_verdict(label: str, bound: float, measured: float) -> None:
    print_verdict(
        label, f"at most {format_seconds(bound)}", format_seconds(measured), measured <= bound
    )


def _list_children(pid: int) -> list[int]:
    with open(f"/proc/{pid}/task/{pid}/children", encoding="ascii") as file:
        return [int(child) for child in file.read().split()]


def _read_cpu_seconds(pids: list[int]) -> float:
    """Return the total CPU time that the processes have used, in seconds."""
    total = 0
    for pid in pids:
        with open(f"/proc/{pid}/stat", encoding="ascii") as file:
            fields = file.read().rpartition(")")[2].split()
        total += int(fields[11]) + int(fields[12])
    return total / os.sysconf("SC_CLK_TCK")


def _read_rss_kib(pid: int) -> int:
    """Return the resident set size of a process in KiB."""
    with open(f"/proc/{pid}/status", encoding="ascii") as file:
        return next(int(line.split()[1]) for line in file if line.startswith("VmRSS"))


def _snapshot_files(network: Network) -> set[tuple[str, int]]:
    """Return the path and modification time of everything in the home and the shared folder."""
    return {
        (path, os.lstat(path).st_mtime_ns)
        for top in (network.home, network.share)
        for folder, _, names in os.walk(top)
        for path in [folder, *(os.path.join(folder, name) for name in names)]
    }

"""The idle CPU use of an open session, and the time from `peer send` to its wake-up notice.

The benchmark takes the place of Claude Code: it starts the MCP server and the plugin's monitor, and
calls the hooks. The time that an agent program needs to begin a turn is not included.
"""

from __future__ import annotations

import json
import os
import select
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from statistics import median

import psutil

from benchmarks.measure import format_seconds, print_verdict
from benchmarks.network import Network, temporary_network
from peer.kernel.tick.phases import run_tick

ROUNDS = 20
NAMES = ("desktop", "laptop", "librarian", "scout", "smith")
MAX_MEDIAN_SECONDS = 2.0
MAX_CPU_FRACTION = 0.002
IDLE_SECONDS = 120
SETTLE_SECONDS = 10
NEIGHBOUR_TICK_SECONDS = 30
TIMEOUT_SECONDS = 60
PEER = (sys.executable, "-m", "peer")
TARGETS = (
    f"from the start of `peer send` to the notice: median at most {MAX_MEDIAN_SECONDS:g} s",
    f"idle: all processes of a session together use at most {MAX_CPU_FRACTION:.1%} of a core",
)


def run(rounds: int) -> None:
    """Print the wake-up latency and the idle CPU use of a session in a network of five peers."""
    with temporary_network(NAMES) as network:
        environment = os.environ | {"PEER_HOME": network.home}
        session_environment = environment | {
            "PEER_AGENT": "desktop@lab",
            "PEER_PROGRAM": "claude",
            "PEER_SESSION": "shop",
            "CLAUDE_CODE_ENTRYPOINT": "cli",
            "CLAUDE_CODE_MESSAGING_SOCKET": "",
            "CLAUDE_CONFIG_DIR": network.home,
        }
        with _open_session(session_environment) as (server, monitor):
            time.sleep(SETTLE_SECONDS)
            _measure_latency(monitor, environment, session_environment, rounds)
            time.sleep(SETTLE_SECONDS)
            _measure_idle_session(network, server.pid, monitor.pid)


@contextmanager
def _open_session(environment: dict[str, str]) -> Iterator[list[subprocess.Popen[str]]]:
    """Start a session's MCP server and monitor, and yield their processes."""
    with ExitStack() as stack:
        processes = []
        for arguments in (["mcp"], ["hook", "Monitor"]):
            pipe = subprocess.PIPE
            process = subprocess.Popen(
                [*PEER, *arguments], stdin=pipe, stdout=pipe, text=True, env=environment
            )
            processes.append(stack.enter_context(process))
            stack.callback(process.terminate)
        yield processes


def _measure_latency(
    monitor: subprocess.Popen[str],
    environment: dict[str, str],
    session_environment: dict[str, str],
    rounds: int,
) -> None:
    def run_command(*arguments: str, stdin: str = "", env: dict[str, str]) -> None:
        command = [*PEER, *arguments]
        subprocess.run(command, input=stdin, text=True, capture_output=True, env=env, check=True)

    assert monitor.stdout is not None
    samples = []
    for _ in range(rounds):
        started = time.perf_counter()
        run_command("send", "--as", "laptop", "desktop/shop", "hello", env=environment)
        if not select.select([monitor.stdout], [], [], TIMEOUT_SECONDS)[0]:
            raise RuntimeError(f"the session was not woken within {TIMEOUT_SECONDS} s")
        samples.append(time.perf_counter() - started)
        payload = json.dumps({"prompt": monitor.stdout.readline(), "permission_mode": "default"})
        run_command("hook", "UserPromptSubmit", stdin=payload, env=session_environment)
        run_command("inbox", "--mark-read", "--as", "desktop", env=environment)
        run_command("hook", "Stop", stdin="{}", env=session_environment)
    print(f"\nTime from the start of `peer send` to the wake-up notice ({rounds} messages)\n")
    print(f"  fastest {format_seconds(min(samples))}, slowest {format_seconds(max(samples))}\n")
    print_verdict(
        "median",
        f"at most {format_seconds(MAX_MEDIAN_SECONDS)}",
        format_seconds(median(samples)),
        median(samples) <= MAX_MEDIAN_SECONDS,
    )


def _measure_idle_session(network: Network, server_pid: int, monitor_pid: int) -> None:
    server = psutil.Process(server_pid)
    [daemon] = server.children()
    processes = {"MCP server": server, "daemon": daemon, "monitor": psutil.Process(monitor_pid)}
    before = {name: sum(process.cpu_times()[:4]) for name, process in processes.items()}
    started = time.monotonic()
    while time.monotonic() - started < IDLE_SECONDS:
        for name in NAMES[1:]:
            run_tick(network.peers[name])
        time.sleep(NEIGHBOUR_TICK_SECONDS)
    seconds = time.monotonic() - started
    print(f"\nA session that is idle for {seconds:.0f} s while four other peers tick\n")
    total = 0.0
    for name, process in processes.items():
        fraction = (sum(process.cpu_times()[:4]) - before[name]) / seconds
        total += fraction
        print(f"  {name:10}  {fraction:.3%}  {process.memory_info().rss / 2**20:5.1f} MiB")
    print()
    print_verdict(
        "CPU use", f"at most {MAX_CPU_FRACTION:.1%}", f"{total:.3%}", total <= MAX_CPU_FRACTION
    )

"""The load that five peers put on a git host, and the time to wake a session through it.

The host is a real HTTPS server on 127.0.0.1. The benchmark takes the place of the scheduler, and of
Claude Code in two sessions: it runs their MCP servers, monitors and hooks. A round lasts a minute.
In it, one peer has its scheduled tick, one session writes to the other, and both edit new files.
The traffic of a conversation includes the polling of the machines' services.
"""

from __future__ import annotations

import json
import os
import random
import re
import select
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from statistics import mean, median
from typing import Any

from benchmarks.measure import format_seconds, print_verdict
from peer.home.storage.paths import select_identity
from peer.service.scheduling.service import disable_service
from tests.support.agents.sessions import make_repository
from tests.support.git_team import create_scheduled_team
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.servers.git_servers import HttpsGitServer, Traffic

ROUNDS = 10
NAMES = ("kay", "desktop", "laptop", "scout", "smith")  # By default, each ticks every 5 minutes.
MAX_PUSHES_PER_MINUTE = 6
MAX_WAKE_S = 30
EDITS_PER_TURN = 2
MODEL_DELAY_S = 2  # The time that a model takes before each tool call.
MAX_PROMPT_DELAY_S = 15  # Prompts come at random times, so that they are not in step with polling.
TIMEOUT_S = 120
TARGETS = (
    "an idle tick: at most 1 fetch and 1 push",
    f"five peers and one message a minute: at most {MAX_PUSHES_PER_MINUTE} pushes a minute",
    f"from the start of a send to the wake-up notice: at most {MAX_WAKE_S} s",
)


def run(rounds: int) -> None:
    """Print the traffic of idle ticks, and the traffic and wake-up times of two conversations."""
    # The teams mostly wait, so they can run at the same time.
    with (
        _open_team() as idle,
        _open_team() as first,
        _open_team() as second,
        ThreadPoolExecutor() as pool,
    ):
        notes = pool.submit(_converse, *first, rounds, has_replies=False)
        questions = pool.submit(_converse, *second, rounds, has_replies=True)
        _report_idle_ticks(*idle, rounds)
        pushes = _report_conversation("One message a minute", *notes.result())
        is_met = pushes <= MAX_PUSHES_PER_MINUTE
        print_verdict(
            "pushes a minute", f"at most {MAX_PUSHES_PER_MINUTE}", f"{pushes:.1f}", is_met
        )
        _report_conversation("A question and its reply each minute", *questions.result())


@contextmanager
def _open_team() -> Iterator[tuple[HttpsGitServer, dict[str, PeerCli]]]:
    with (
        tempfile.TemporaryDirectory(prefix="git-remote-") as base,
        closing(HttpsGitServer(Path(base, "server"))) as server,
        ExitStack() as stack,
    ):
        machines = create_scheduled_team(Path(base), server, NAMES)
        for machine in machines.values():
            machine.warm = False
            stack.callback(_disable_service, machine)
        yield server, machines


def _disable_service(machine: PeerCli) -> None:
    folder, _ = select_identity(str(machine.base / "home"), "peers", None, None)
    disable_service(folder)


def _report_idle_ticks(server: HttpsGitServer, machines: dict[str, PeerCli], rounds: int) -> None:
    for machine in machines.values():
        _disable_service(machine)  # Its polling would be counted as part of the tick.
    server.reset_traffic()
    ticks = []
    for minute in range(rounds):
        time.sleep(60)  # An early tick would skip its heartbeat.
        machines[NAMES[minute % len(NAMES)]]("tick")
        ticks.append(server.reset_traffic())
    print(f"\nAn idle tick (mean of {len(ticks)})\n\n  {_format_mean(ticks)}\n")
    for label, count in (
        ("fetches", max(tick.fetches for tick in ticks)),
        ("pushes", max(tick.attempted_pushes for tick in ticks)),
    ):
        print_verdict(label, "at most 1", str(count), count <= 1)


def _report_conversation(title: str, minutes: list[Traffic], wake_times_s: list[float]) -> float:
    """Print the results of a conversation, and return its successful pushes per minute."""
    pushes = [minute.successful_pushes for minute in minutes]
    print(f"\n{title} ({len(minutes)} minutes)\n\n  per minute: {_format_mean(minutes)}")
    print(f"  successful pushes in each minute: {', '.join(map(str, pushes))}")
    print(f"  median wake-up: {format_seconds(median(wake_times_s))}\n")
    slowest_s = max(wake_times_s)
    is_met = slowest_s <= MAX_WAKE_S
    print_verdict("slowest wake-up", f"at most {MAX_WAKE_S} s", format_seconds(slowest_s), is_met)
    return mean(pushes)


def _format_mean(samples: list[Traffic]) -> str:
    means = {name: mean(vars(sample)[name] for sample in samples) for name in vars(Traffic())}
    return ", ".join(
        f"{round(value, 1):,} {name.replace('_', ' ')}" for name, value in means.items()
    )


def _converse(
    server: HttpsGitServer, machines: dict[str, PeerCli], rounds: int, *, has_replies: bool
) -> tuple[list[Traffic], list[float]]:
    """Return the traffic of each minute, and the wake-up times in seconds."""
    minutes = []
    exchanges = []
    with ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        sessions = [_Session(name, machines[name], stack) for name in ("desktop", "laptop")]
        server.reset_traffic()
        started = time.monotonic()
        for minute in range(rounds):
            sessions.reverse()
            exchanges.append(pool.submit(_exchange, sessions[0], sessions[1], has_replies))
            time.sleep(random.uniform(0, 50))
            machines[NAMES[minute % len(NAMES)]]("tick")
            time.sleep(max(0, started + 60 * (minute + 1) - time.monotonic()))
            exchanges[-1].result()  # On a slow machine, late pushes still count for this minute.
            minutes.append(server.reset_traffic())
        wake_times_s = [seconds for exchange in exchanges for seconds in exchange.result()]
    return minutes, wake_times_s


def _exchange(sender: _Session, recipient: _Session, has_reply: bool) -> list[float]:
    """Run the turns for one message and its reply, and return the wake-up times in seconds."""
    time.sleep(random.uniform(0, MAX_PROMPT_DELAY_S))
    sender.run_hook("UserPromptSubmit", prompt="Change the prices.")
    sender.edit_files()
    text = "Which currency?" if has_reply else "The prices have changed."
    sender.call_tool("send_message", to=f"{recipient.name}/shop", text=text)
    sender.run_hook("Stop")
    wake_times_s = [recipient.wait_for_wake() - sender.last_call_s]
    message_id = recipient.read_message()
    recipient.edit_files()
    if has_reply:
        recipient.call_tool("reply", id=message_id, text="Euros.")
    recipient.run_hook("Stop")
    if has_reply:
        wake_times_s.append(sender.wait_for_wake() - recipient.last_call_s)
        sender.read_message()
        sender.run_hook("Stop")
    return wake_times_s


class _Session:
    """The processes that Claude Code runs for a session in the repository `shop`.

    Attributes:
        name: The session's peer.
        last_call_s: The `time.monotonic()` at which its latest tool call began.
    """

    def __init__(self, name: str, machine: PeerCli, stack: ExitStack) -> None:
        self.name = name
        self.last_call_s = 0.0
        self._edit_count = 0
        self._request_count = 0
        directory = make_repository(machine.base / "shop", "https://example.org/shop.git")
        variables = {
            "PEER_AGENT": f"{name}@lab",
            "PEER_PROGRAM": "claude",
            "CLAUDE_CODE_ENTRYPOINT": "cli",
            "CLAUDE_CODE_MESSAGING_SOCKET": "",
            "CLAUDE_CONFIG_DIR": str(machine.base / "claude"),
            "CLAUDE_PROJECT_DIR": str(directory),
        }
        self._cli = PeerCli(directory, machine.environment | variables, warm=False)
        self._server = self._start(stack, "mcp")
        self._monitor = self._start(stack, "hook", "Monitor")
        client = {"name": "claude-code", "version": "0"}
        self._request(
            "initialize", protocolVersion="2025-06-18", capabilities={}, clientInfo=client
        )
        self._write(method="notifications/initialized")
        wait_until(lambda: f"{name}/shop" in machine("agent", "sessions", "--json").stdout)
        self.run_hook("SessionStart", source="startup")

    def run_hook(self, event: str, **payload: Any) -> None:
        common = {"session_id": self.name, "cwd": str(self._cli.base), "permission_mode": "default"}
        self._cli("hook", event, stdin=json.dumps(common | payload))

    def edit_files(self) -> None:
        for _ in range(EDITS_PER_TURN):
            time.sleep(MODEL_DELAY_S)
            self._edit_count += 1
            file = self._cli.base / f"{self.name}{self._edit_count}.py"
            self.run_hook("PreToolUse", tool_name="Write", tool_input={"file_path": str(file)})
            file.touch()

    def call_tool(self, tool: str, **arguments: str) -> str:
        time.sleep(MODEL_DELAY_S)
        self.run_hook("PreToolUse", tool_name=f"mcp__peer__{tool}", tool_input=arguments)
        self.last_call_s = time.monotonic()
        result = self._request("tools/call", name=tool, arguments=arguments)
        assert not result.get("isError"), result
        return "\n".join(part["text"] for part in result["content"])

    def wait_for_wake(self) -> float:
        """Begin a turn at the monitor's next notice, and return its `time.monotonic()`."""
        assert self._monitor.stdout is not None
        if not select.select([self._monitor.stdout], [], [], TIMEOUT_S)[0]:
            raise RuntimeError(f"the session was not woken within {TIMEOUT_S} s")
        woken_s = time.monotonic()
        notice = os.read(self._monitor.stdout.fileno(), 65_536).decode()
        self.run_hook("UserPromptSubmit", prompt=notice)
        return woken_s

    def read_message(self) -> str:
        """Read the inbox, and return the id of its last message."""
        [message_id] = re.findall(r"cursor (\w+)\.", self.call_tool("read_inbox"))
        return str(message_id)

    def _start(self, stack: ExitStack, *arguments: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            self._cli.build_argv(*arguments),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=self._cli.base,
            env=self._cli.environment,
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.terminate)
        return process

    def _write(self, **message: Any) -> None:
        print(json.dumps({"jsonrpc": "2.0", **message}), file=self._server.stdin, flush=True)

    def _request(self, method: str, **params: Any) -> Any:
        self._request_count += 1
        self._write(id=self._request_count, method=method, params=params)
        replies = map(json.loads, self._server.stdout or ())
        return next(reply["result"] for reply in replies if reply.get("id") == self._request_count)

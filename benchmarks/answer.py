"""The CPU time, memory and request of one answer of the built-in engine, compared with nanobot.

Both ask the same scripted model on 127.0.0.1, which answers at once and calls no tool. The agent
has the default sandbox. Every process counts, from `peer send` to the ticks that put the answer in
the owner's inbox, including the service. With `--wait answer`, the command also stays to print it.
Memory is the peak of the sum over the processes that run at the same time, so the pages that they
share count several times.
"""

from __future__ import annotations

import json
import os
import platform
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import NamedTuple

from benchmarks import night
from benchmarks.baselines import MissingBaselineError
from benchmarks.baselines.nanobot import Nanobot
from benchmarks.measure import Target, compare, print_verdict
from benchmarks.process_usage import adopt_orphans, list_tree, measure_usage
from peer.home.version import PEER_COMMAND
from tests.support.polling import wait_until

ROUNDS = 10
COMMAND = "nanobot agent -m"
GATEWAY = "nanobot gateway"
PEER = "peer send"
WAITING = "peer send --wait"
MAX_MEMORY_MIB = 200
MAX_REQUEST_BYTES = 14_000
TARGETS = (
    f"an answer takes at most a third of the CPU time of {COMMAND}",
    f"its processes use at most {MAX_MEMORY_MIB} MiB of memory",
    f"its request to the model has under {MAX_REQUEST_BYTES // 1000} kB",
)
ANSWER = "The shop opens at nine."
TIMEOUT_SECONDS = 120


class _Model(BaseHTTPRequestHandler):
    """An OpenAI-compatible server with one answer. It records the size of each request."""

    request_sizes: list[int] = []  # noqa: RUF012 - Each request has its own instance.

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.request_sizes.append(len(body))
        is_stream = json.loads(body).get("stream")
        message = {"role": "assistant", "content": ANSWER}
        choice = {"index": 0, "delta" if is_stream else "message": message, "finish_reason": "stop"}
        usage = {"prompt_tokens": len(body) // 4, "completion_tokens": 6}
        reply = json.dumps({"id": "1", "model": "scripted", "choices": [choice], "usage": usage})
        data = (f"data: {reply}\n\ndata: [DONE]\n\n" if is_stream else reply).encode()
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream" if is_stream else "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, format: str, *args: object) -> None:
        """Keep requests out of the output."""


@contextmanager
def _serve_model() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), _Model) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()


class _Machine:
    """A home with one agent that uses the built-in engine. Its scheduler is a stub."""

    def __init__(self, top: Path, model_url: str) -> None:
        for name in ("bin", "user", "clerk"):
            (top / name).mkdir(parents=True)
        for name, exit_code in (("crontab", 0), ("systemctl", 1)):
            (top / "bin" / name).write_text(f"#!/bin/sh\nexit {exit_code}\n")
            (top / "bin" / name).chmod(0o755)
        self._environment = {
            "PATH": f"{top / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(top / "user"),
            "USER": "kay",
        }
        self._run("init", str(top / "net"), "--no-passphrase", "--every", "never")
        self._run("config", "set", "providers.local.url", model_url)
        self._run("config", "set", "providers.local.model", "scripted")
        self._run("agent", "add", "clerk", str(top / "clerk"), "--engine", "local", "--yes")
        self._run("tick")

    def _run(self, *arguments: str) -> str:
        command = [*PEER_COMMAND, *arguments]
        return subprocess.run(
            command,
            cwd=self._environment["HOME"],
            env=self._environment,
            capture_output=True,
            check=True,
            text=True,
        ).stdout

    def ask(self, question: str) -> str:
        """Ask the agent, and return the command's output once the model has been asked."""
        output = self._run("send", "clerk", question, "--kind", "question")
        wait_until(lambda: _Model.request_sizes, timeout_s=TIMEOUT_SECONDS)
        return output

    def read_inbox(self) -> str:
        """Return the owner's unread messages."""
        return self._run("inbox")

    def ask_and_wait(self, question: str) -> str:
        """Ask the agent, and return the output with its answer."""
        return self._run(
            "send", "clerk", question, "--wait", "answer", "--timeout", str(TIMEOUT_SECONDS)
        )

    @contextmanager
    def run_service(self) -> Iterator[int]:
        """Run the service, and yield its process ID once it has started the daemon."""
        with subprocess.Popen(
            [*PEER_COMMAND, "run"],
            env=self._environment,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as service:
            try:
                wait_until(lambda: list_tree(service.pid)[1:], timeout_s=TIMEOUT_SECONDS)
                yield service.pid
            finally:
                service.terminate()


class _Sample(NamedTuple):
    peak_mib: float
    request_bytes: int


class _Candidate:
    """A way to get an answer, with a sample for each one that it has given."""

    def __init__(
        self,
        ask: Callable[[str], str],
        helpers: list[int],
        residents: list[int],
        read_later: Callable[[], str] = str,
    ) -> None:
        self.samples: list[_Sample] = []
        self._ask = ask
        self._read_later = read_later
        self._helpers = helpers
        self._residents = residents

    def measure_cpu(self) -> float:
        """Get one answer, and return its CPU seconds."""
        _Model.request_sizes.clear()
        question = f"When does the shop open on day {len(self.samples) + 1}?"
        outputs: list[str] = []
        usage = measure_usage(
            lambda: outputs.append(self._ask(question)), self._helpers, self._residents
        )
        if ANSWER not in (output := outputs[0] + self._read_later()):
            raise RuntimeError(f"the answer is missing from {output!r}")
        self.samples.append(_Sample(usage.peak_mib, sum(_Model.request_sizes)))
        return usage.cpu_s

    def find_largest(self) -> _Sample:
        """Return the largest values after the warm-up."""
        return _Sample._make(map(max, zip(*self.samples[1:], strict=True)))


def run(rounds: int) -> None:
    """Print the figures of an answer, and its ratios to both forms of nanobot."""
    with ExitStack() as stack:
        if not (stack.enter_context(night.prepare_variables()) and platform.system() == "Linux"):
            print("\nAn answer is not measured: it needs Linux and `make sandbox`")
            return
        top = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="answer-")))
        model_url = stack.enter_context(_serve_model())
        try:
            nanobot = Nanobot(top / "command", model_url)
        except MissingBaselineError as error:
            print(f"\nAn answer is not measured: run `{error}`")
            return
        gateway = Nanobot(top / "gateway", model_url)
        machine = _Machine(top / "peer", model_url)
        stack.enter_context(adopt_orphans())
        gateway_pids = list_tree(stack.enter_context(gateway.run_gateway()))
        service_pids = list_tree(stack.enter_context(machine.run_service()))
        residents = [*gateway_pids, *service_pids]
        candidates = {
            COMMAND: _Candidate(nanobot.ask_command, [], residents),
            GATEWAY: _Candidate(gateway.ask_gateway, gateway_pids, residents),
            PEER: _Candidate(machine.ask, service_pids, residents, machine.read_inbox),
            WAITING: _Candidate(machine.ask_and_wait, service_pids, residents),
        }
        trials = {name: candidate.measure_cpu for name, candidate in candidates.items()}
        targets = [Target(PEER, at_most=0.333)]
        medians = compare("The CPU time of one answer", COMMAND, trials, targets, rounds)
    for name in (PEER, WAITING):
        print(f"  {name} ÷ {GATEWAY}: {medians[name] / medians[GATEWAY]:.1f} ×")
    print()
    for name, candidate in candidates.items():
        mebibytes, size = candidate.find_largest()
        print(
            f"  {name:{len(COMMAND)}}  at most {mebibytes:3.0f} MiB, and {size:,} bytes of requests"
        )
    print()
    mebibytes, size = candidates[PEER].find_largest()
    bound = f"at most {MAX_MEMORY_MIB} MiB"
    print_verdict("memory", bound, f"{mebibytes:.0f} MiB", mebibytes <= MAX_MEMORY_MIB)
    bound = f"under {MAX_REQUEST_BYTES:,} bytes"
    print_verdict("request", bound, f"{size:,} bytes", size < MAX_REQUEST_BYTES)

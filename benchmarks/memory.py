"""The CPU time of a turn of an agent with a long past, compared with that of a new agent.

The agent is a shell command, so no engine hides the difference. Every process of its machine
counts, from `peer send` until the answer has arrived, including the service. The owner has a second
machine, which takes the agent's copies between the measurements.

The past is written directly into the agent's database: a request, a reply, a summary and an action
for every quarter of an hour, without pages. All texts are sentences from `benchmarks.corpus`.
"""

from __future__ import annotations

import json
import os
import platform
import random
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

from benchmarks.corpus import load_sentences, make_queries
from benchmarks.measure import Target, compare
from benchmarks.process_usage import adopt_orphans, list_tree, measure_usage
from peer.agents.journal.store import ITEM, JournalStore
from peer.agents.memory.retention import QUESTION_NODE_DAYS
from peer.agents.turns.store import Cause, TurnStore
from peer.home.storage import Home, open_home_in, state_keys, statistics
from peer.home.storage.mail.messages import StoredMessage
from peer.home.storage.paths import select_identity
from peer.home.version import PEER_COMMAND
from soma_protocol import DAY_MS, canonical
from tests.support.polling import wait_until

ROUNDS = 10
MESSAGES = 100_000
FILES = 10_000  # Half of them are Markdown.
NEW = "a new agent"
OLD = f"{MESSAGES:,} messages, {FILES:,} files"
BOUND = 1.5
TARGETS = (f"with {OLD}, a turn takes at most {BOUND} times the CPU time of {NEW}",)
TIMEOUT_SECONDS = 600
_TURN_INTERVAL_MS = 15 * 60_000


class _Owner:
    """A server with the agent `clerk`, and a laptop. Their scheduler is a stub."""

    def __init__(self, top: Path) -> None:
        self.top = top
        self._questions = iter(make_queries(1_000, seed=1))

    def set_up(self) -> None:
        """Create the network, and let the agent take its first turn."""
        top = self.top
        for name in ("bin", "server", "laptop", "clerk"):
            (top / name).mkdir(parents=True)
        for name, exit_code in (("crontab", 0), ("systemctl", 1)):
            (top / "bin" / name).write_text(f"#!/bin/sh\nexit {exit_code}\n")
            (top / "bin" / name).chmod(0o755)
        self.run("init", str(top / "net"), "--no-passphrase", "--every", "never")
        options = ("--run", "echo Nine.", "--max-turns", "1000", "--yes")
        self.run("agent", "add", "clerk", str(top / "clerk"), *options)
        self.run("knowledge", "add", "The shop opens at nine.")
        self.ask()

    def add_laptop(self) -> None:
        """Join the second machine, and give it its first copy."""
        code = json.loads(self.run("member", "invite", "laptop", "--mine", "--json"))["code"]
        self.run("join", str(self.top / "net"), "--code", code, "--every", "never", on="laptop")
        for _ in range(3):
            self.run("tick")
            self.ask()
            self.run("tick", on="laptop")

    def _build_environment(self, machine: str) -> dict[str, str]:
        return {
            "PATH": f"{self.top / 'bin'}{os.pathsep}{os.environ['PATH']}",
            "HOME": str(self.top / machine),
            "PEER_HOME": str(self.top / machine / "home"),
            "USER": "kay",
        }

    def run(self, *arguments: str, on: str = "server") -> str:
        """Run a command on one of the machines, and return its output."""
        environment = self._build_environment(on)
        command = [*PEER_COMMAND, *arguments]
        return subprocess.run(
            command, cwd=self.top / on, env=environment, capture_output=True, check=True, text=True
        ).stdout

    def ask(self) -> None:
        """Ask the agent, and wait for its answer."""
        options = ("--wait", "answer", "--timeout", str(TIMEOUT_SECONDS))
        output = self.run("send", "clerk", f"What about {next(self._questions)}?", *options)
        if "Nine." not in output:
            raise RuntimeError(f"the answer is missing from {output!r}")

    def measure_cpu(self, service: list[int], residents: list[int]) -> float:
        """Return the CPU seconds of one turn."""
        usage = measure_usage(self.ask, service, residents)
        self.run("tick", on="laptop")
        return usage.cpu_s

    @contextmanager
    def run_service(self) -> Iterator[list[int]]:
        """Run the server's service, and yield its ID, its daemon's and its prepared process's."""
        with subprocess.Popen(
            [*PEER_COMMAND, "run"],
            env=self._build_environment("server"),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ) as service:
            try:
                wait_until(lambda: list_tree(service.pid)[2:], timeout_s=TIMEOUT_SECONDS)
                yield list_tree(service.pid)[:3]
            finally:
                service.terminate()


def _make_text(rng: random.Random) -> str:
    sentences = rng.choices(load_sentences(), k=rng.randint(1, 4))
    return " ".join([*sentences, f"Order {rng.randrange(100_000)}."])


def _write_past(top: Path) -> None:
    rng = random.Random(1)
    for number in range(FILES):
        file = top / "clerk" / f"folder{number // 100}" / f"{number}.{('md', 'txt')[number % 2]}"
        file.parent.mkdir(exist_ok=True)
        file.write_text("\n\n".join([f"# Note {number}", *(_make_text(rng) for _ in range(4))]))
    folder, _ = select_identity(str(top / "server" / "home"), "peers", "clerk", None)
    with closing(open_home_in(folder)) as home, home.transaction():
        row_ids = home[TurnStore].list_item_row_ids(0, ["question", "answer"])
        question, answer = home.messages.get_by_row_ids(row_ids)
        now_ms = time.time_ns() // 1_000_000
        for remaining in range(MESSAGES // 2, 0, -1):
            _write_turn(home, rng, question, answer, now_ms - remaining * _TURN_INTERVAL_MS)
        home.state.put(state_keys.TURN_ITEM_CURSOR, statistics.get_last_item_row_id(home.db))


def _write_turn(
    home: Home, rng: random.Random, question: StoredMessage, answer: StoredMessage, at: int
) -> None:
    """Store a finished turn, whose messages are modelled on a real question and its answer."""
    request_id, reply_id = (canonical.encode_base32(rng.randbytes(16)) for _ in range(2))
    kinds = rng.choice([("question", "answer"), ("note", "note")])
    for model, item_id, kind in zip((question, answer), (request_id, reply_id), kinds, strict=True):
        text = _make_text(rng)
        fields = canonical.decode(model.data.replace(question.id.encode(), request_id.encode()))
        data = canonical.encode(fields | {"at": at, "kind": kind, "body": {"text": text}})
        copied = "is_local, author, audience, auto, depth, understood, epoch, stream_row_id, state"
        row_id = home.db.insert(
            "INSERT INTO item (id, kind, thread, data, stored_at, processed_at, read_at, seq,"
            f" {copied}) SELECT ?, ?, ?, ?, ?5, ?5, ?5, 0, {copied} FROM item WHERE id = ?",
            *(item_id, kind, request_id, data, at, model.id),
        )
        if kind != "note" and at > question.stored_at - QUESTION_NODE_DAYS * DAY_MS:
            home.db.write(
                "INSERT INTO node (id, at, data, kind, author, audience, received_day)"
                " SELECT ?, ?, ?, kind, author, audience, received_day FROM node WHERE id = ?",
                *(item_id, at, data, model.id),
            )
    store = home[TurnStore]
    causes = json.dumps([{"kind": "message", "id": request_id, "text": kinds[0]}])
    turn = store.add_turn(at, 1, causes, row_id - 1)
    store.update_turn(turn.id, outcome="done", is_started=True, ended_at=at, summary=text)
    store.add_cause(
        Cause("message", request_id, "handled", at, turn_id=turn.id, journal_id=turn.id)
    )
    home[JournalStore].add_entry(turn.id, "tool_call", text="read orders", result=_make_text(rng))
    home[JournalStore].add_entry(turn.id, ITEM, result=reply_id)


def _compare(new: _Owner, old: _Owner, rounds: int) -> None:
    with ExitStack() as stack:
        stack.enter_context(adopt_orphans())
        services = [stack.enter_context(owner.run_service()) for owner in (new, old)]
        residents = [pid for service in services for pid in service]
        trials = {
            NEW: partial(new.measure_cpu, services[0], residents),
            OLD: partial(old.measure_cpu, services[1], residents),
        }
        compare("The CPU time of one turn", NEW, trials, [Target(OLD, at_most=BOUND)], rounds)


def run(rounds: int) -> None:
    """Print the CPU time of a turn with and without a past."""
    if platform.system() != "Linux":
        print("\nThe cost of a long past is not measured: it needs Linux")
        return
    with tempfile.TemporaryDirectory(prefix="memory-") as top:
        new, old = _Owner(Path(top, "new")), _Owner(Path(top, "old"))
        old.set_up()
        new.set_up()
        _write_past(old.top)
        old.add_laptop()
        new.add_laptop()
        _compare(new, old, rounds)

"""Through approvals, cancellations, restores and moves, no change is repeated or silently lost.

The service honours no idempotency key, so it shows every repetition. The owner checks it before
each decision, and denies what it already has.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from peer import CallError, CallPendingError, Peer, SomaError, Turn
from peer.agents.connections.clients import send_approved_calls
from peer.agents.connections.states import list_due_calls
from peer.agents.connections.transport import Call, Reply, ToolListing
from peer.agents.turn import run_turn_in_process
from tests.support import homes
from tests.support.agent_machines import Machine
from tests.support.moves import Shop

MAX_ROUNDS = 15
KINDS = ("refund", "payout", "remind", "delegate", "crash", "offer")
ACTIONS = (
    "sync",
    "turn",
    "turn",
    "turn",
    "decide",
    "wait",
    "reply",
    "cancel",
    "backup",
    "restore",
    "move",
    "lose_machine",
)
STEPS = st.lists(
    st.tuples(st.sampled_from(KINDS + ACTIONS), st.integers(0, 99)), min_size=10, max_size=24
)


class World:
    """Two machines, the agents `books` and `clerk`, and the service that both change.

    Each message is `KIND TAG`, and must lead to one call whose body is the tag.
    """

    def __init__(self, base: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("peer.interfaces.orders.CONFIRMATION_TIMEOUT_MS", 250)
        monkeypatch.setattr("peer.interfaces.orders.sleep_ms", lambda _: None)
        monkeypatch.setattr("peer.agents.runner.lifecycle.RETRY_DELAY_MS", 0)
        self.shop = Shop(base, monkeypatch, "https://shop.test", [])
        self.laptop, self.server = self.shop.laptop, self.shop.server
        (self.laptop.base / "clerk").mkdir()
        shutil.copy(self.shop.directory / "agent.toml", self.laptop.base / "clerk")
        self.laptop.add_agent("clerk")
        self.hosts = {"books": self.server, "clerk": self.laptop}
        self.backup = base / "backup"
        self.made: Counter[str] = Counter()
        self.tags: dict[str, str] = {}  # The id of the request of each.
        self.excused: set[str] = set()  # The tags that the owner has denied or cancelled.
        self.crashed: set[str] = set()
        self.sync()

    def connect(self) -> ToolListing:
        return ToolListing(())

    def send(self, call: Call, idempotency_key: str) -> Reply:
        self.made[call.data] += 1
        return Reply("Done.", False, 200)

    def close(self) -> None:
        pass

    def take_turn(self, turn: Turn) -> str:
        for offer in turn.briefing.offers:
            with suppress(SomaError):
                turn.take_request(offer.id)
        texts = [message.text for message in turn.messages if message.kind == "question"]
        texts += [cause.text for cause in turn.briefing.causes]
        is_continued = bool(turn.open_questions)
        for kind, tag in dict.fromkeys(re.findall(r"\b([a-z]+) (t\d+)\b", " ".join(texts))):
            child = ("refund", "payout")[int(tag[1:]) % 2]
            if kind == "remind":
                turn.add_routine(f"refund {tag}", at="2d")
            elif kind == "delegate" and not is_continued:
                turn.ask(next(iter(self.hosts.keys() - {turn.agent})), f"{child} {tag}")
            elif kind != "delegate":
                self.call(turn, kind, tag)
        return "Done."

    def call(self, turn: Turn, kind: str, tag: str) -> None:
        try:
            turn.call("shop", "POST", "/payouts" if kind == "payout" else "/refunds", data=tag)
        except CallPendingError:
            raise
        except CallError:
            return
        if kind == "crash" and tag not in self.crashed:
            self.crashed.add(tag)
            raise RuntimeError

    def run(self, step: str, number: int) -> None:
        name = ("books", "clerk")[number % 2]
        ids = sorted(set(self.tags.values()), key=list(self.tags.values()).index)
        if step == "wait":
            self.advance_routines(name)
        elif step in KINDS:
            address = ("all", "--open") if step == "offer" else (name,)
            self.send_tagged("send", *address, "--kind", "question", kind=step)
        elif step == "turn":
            self.take_turns(name, limit=1)
        elif step == "decide":
            self.decide((self.laptop, self.server)[number % 2], is_denied=number % 5 == 0)
        elif step == "reply" and ids:
            self.reply(ids[number % len(ids)])
        elif step == "cancel" and ids:
            self.cancel(ids[number % len(ids)])
        elif step in ("move", "lose_machine"):
            self.move(is_alive=step == "move")
        elif step in ("backup", "restore"):
            self.save_backup() if step == "backup" else self.restore_backup()
        else:
            self.sync()

    def send_tagged(self, *command: str, kind: str, request_id: str = "") -> None:
        tag = f"t{len(self.tags)}"
        sent = self.laptop(*command, f"{kind} {tag}", "--json").json
        self.tags[tag] = request_id or sent["ids"][0]

    def reply(self, request_id: str) -> None:
        if self.show(request_id)["agent"] in self.hosts:
            self.send_tagged("message", "reply", request_id, kind="refund", request_id=request_id)

    def cancel(self, request_id: str) -> None:
        if self.laptop.run(["request", "cancel", request_id]).exit_code in (0, 4):
            self.excused |= {tag for tag, each in self.tags.items() if each == request_id}

    def show(self, request_id: str) -> Any:
        return self.laptop("request", "show", request_id, "--json").json

    def sync(self) -> None:
        for machine in (self.laptop, self.server, self.laptop):
            machine("tick")

    def take_turns(self, name: str, limit: int = 20) -> None:
        machine = self.hosts[name]
        machine("tick")
        with machine.open(name) as agent:
            if list_due_calls(agent):
                send_approved_calls(agent, lambda _: self)
            for _ in range(limit):
                if not run_turn_in_process(agent, self.take_turn, Peer.from_local, lambda _: self):
                    break
        machine("tick")

    def advance_routines(self, name: str) -> None:
        with self.hosts[name].open(name) as agent:
            homes.make_routines_due(agent, agent.clock.wall_ms())

    def decide(self, machine: Machine, *, is_denied: bool = False) -> None:
        for approval in machine("approve", "--json").json:
            tag = approval["fields"]["body"]
            options = ["--deny"] if is_denied or self.made[tag] else []
            result = machine.run(["approve", approval["id"], *options])
            if options and result.exit_code in (0, 4):
                self.excused.add(tag)

    def save_backup(self) -> None:
        shutil.rmtree(self.backup, ignore_errors=True)
        if self.hosts["books"] is self.server:
            shutil.copytree(self.server.home, self.backup)

    def restore_backup(self) -> None:
        if self.backup.exists():
            shutil.rmtree(self.server.home)
            shutil.copytree(self.backup, self.server.home)
            self.server("member", "repair")

    def move(self, *, is_alive: bool) -> None:
        if self.hosts["books"] is self.server:
            self.shop.move(living=self.server if is_alive else None)
            self.hosts["books"] = self.laptop
            shutil.rmtree(self.backup, ignore_errors=True)

    def check_waits(self) -> list[Any]:
        """Check that each unfinished request waits for something that exists, and return them."""
        self.sync()
        requests = self.laptop("request", "list", "--json").json
        approval_ids = {each["id"] for each in self.laptop("approve", "--json").json}
        for request in (each for each in requests if each["state"] == "waiting"):
            assert request["waiting_for"], request
            for wait in request["waiting_for"]:
                if wait["kind"] == "request":
                    self.show(wait["id"])
                elif wait["kind"] == "approval":
                    assert wait["id"] in approval_ids, (request, approval_ids)
        return list(requests)

    def finish(self) -> None:
        """Let the agents and the owner work until no request is open."""
        for _ in range(MAX_ROUNDS):
            for name in self.hosts:
                self.advance_routines(name)
                self.take_turns(name)
            self.sync()
            if not (requests := self.check_waits()):
                return
            self.decide(self.laptop)
        raise AssertionError(f"the work does not end: {requests}")


def play(steps: list[tuple[str, int]]) -> None:
    with tempfile.TemporaryDirectory() as base, pytest.MonkeyPatch.context() as monkeypatch:
        world = World(Path(base), monkeypatch)
        for step in steps:
            world.run(*step)
        world.finish()
    assert [tag for tag, count in world.made.items() if count > 1] == []
    assert world.tags.keys() - world.made.keys() - world.excused == set()


@pytest.mark.integration
# An example takes seconds, so shrinking would take many minutes.
@settings(max_examples=max(settings().max_examples // 10, 2), phases=[Phase.reuse, Phase.generate])
@given(steps=STEPS)
def test_no_change_is_repeated_or_dropped_and_each_wait_has_a_subject(steps) -> None:
    """CALL-7, REQUEST-4, REQUEST-7."""
    play(steps)


@pytest.mark.integration
@pytest.mark.parametrize("kind", ["delegate", "remind"])
def test_restored_agent_passes_its_doubt_to_teammates_and_reminders(kind: str) -> None:
    """CALL-7."""
    work = [("turn", 0), ("sync", 0), ("turn", 1), ("wait", 0), ("turn", 0)]
    play([(kind, 0), ("sync", 0), ("backup", 0), *work, ("restore", 0)])

"""Real processes get SIGKILL around changing calls, and no call reaches its service twice.

One request asks for a batch of refunds, and every repeat of its turn makes all of them again. The
shop kills one process for each refund. It does so at a random time after the agent has announced
the call, after the request has arrived, or after the reply has left. `pytest -s` prints the counts.
"""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Lock, Thread
from typing import Any, NamedTuple

import psutil
import pytest

from peer.agents.connections.store import StoredCall
from peer.agents.runner.ticker import delegate_tick
from peer.agents.turns.limits import resume_agent
from peer.home.local_peer import LocalPeer, open_peer
from peer.home.storage.paths import select_identity
from tests.support import homes
from tests.support.daemon_process import DaemonProcess
from tests.support.peer_cli import PeerCli, make_network
from tests.support.polling import pause, wait_until
from tests.support.processes import end_processes, find_processes, is_running, read_arguments
from tests.support.servers.raw_http import Request, build_response, serve_http

pytestmark = [pytest.mark.integration, pytest.mark.posix]

FUNCTION = """
import json, os
from peer import CallError, CallPendingError

def turn(turn):
    outcomes = []
    for order in range({count}):
        turn.call("shop", "GET", f"/ready/{{order}}/{{os.getpid()}}")
        try:
            outcomes.append(turn.call("shop", "POST", f"/refunds/{{order}}", data="amount=5"))
        except CallPendingError:
            outcomes.append("pending")
        except CallError as error:
            outcomes.append(error.state)
    turn.call("shop", "GET", f"/ready/{count}/{{os.getpid()}}")
    return json.dumps(outcomes)
"""
MAX_DELAYS_S = {"announced": 0.06, "received": 0.01, "replied": 0.01}  # After each moment.


class Kill(NamedTuple):
    """The plan to kill `command`, `runner` or `sender` after a moment."""

    victim: str
    moment: str
    delay_s: float


class Shop:
    """A service that carries out one kill for each refund, and the owner who watches it."""

    def __init__(self, account: PeerCli, kills: list[Kill]) -> None:
        self.account = account
        self.kills = kills
        self.hits: set[int] = set()  # The orders whose victims were still alive.
        self._victims: dict[int, psutil.Process] = {}
        self._killers: dict[int, Thread] = {}
        self._old_senders: set[psutil.Process] = set()
        self._lock = Lock()

    def run(self, *arguments: str) -> Any:
        return self.account(*arguments, "--json", "--as", "core").json

    def respond(self, request: Request) -> Iterator[bytes]:
        order, *pid = map(int, request.target.split("/")[2:])
        if pid:
            self._join_killers()  # The agent must not outrun the previous kill.
            is_new = order < len(self.kills) and order not in self._killers
            is_armed = is_new and self.kills[order].victim != "sender"
            if is_armed:
                self._find_victim(order, pid[0])
            yield build_response()
            if is_armed:
                self._trigger(order, "announced")
            return
        if self.kills[order].victim == "sender" and order not in self._killers:
            self._find_sender(order)
        if self._trigger(order, "received"):
            pause(MAX_DELAYS_S["received"] / 2, "the reply races with the kill")
        yield build_response(f"receipt {order}")
        self._trigger(order, "replied")

    def _find_victim(self, order: int, pid: int) -> None:
        with suppress(psutil.Error, StopIteration):
            process = psutil.Process(pid)
            if self.kills[order].victim == "runner":
                parents = process.parents()
                process = next(p for p in parents if "peer.agents.runner" in read_arguments(p))
            self._victims[order] = process

    def _list_senders(self) -> set[psutil.Process]:
        return set(find_processes("peer.agents.runner.sender", self.account.get_peer_dir("clerk")))

    def _find_sender(self, order: int) -> bool:
        if senders := self._list_senders() - self._old_senders:
            self._victims[order] = max(senders, key=psutil.Process.create_time)
        return bool(senders)

    def _trigger(self, order: int, moment: str) -> bool:
        with self._lock:
            is_due = order in self._victims and self.kills[order].moment == moment
            if is_due and order not in self._killers:
                self._killers[order] = Thread(target=self._kill, args=(order,))
                self._killers[order].start()
            return is_due

    def _kill(self, order: int) -> None:
        victim = self._victims[order]
        pause(self.kills[order].delay_s, "the kill comes at a random time")
        with suppress(psutil.NoSuchProcess):
            if is_running(victim):
                victim.kill()
                self.hits.add(order)

    def _join_killers(self) -> None:
        with self._lock:
            for killer in self._killers.values():
                killer.join()

    def tick(self, agent: LocalPeer) -> None:
        """Tick without the delays and limits that follow a failure."""
        resume_agent(agent)
        homes.clear_retry_delays(agent)
        if not delegate_tick(agent):  # Only the service starts processes warm.
            self.run("tick")

    def wait_for_rest(self, agent: LocalPeer) -> list[StoredCall]:
        """Tick until only the owner can continue, and return the open calls."""

        def is_at_rest() -> bool:
            with agent.home.transaction(durable=False):
                calls = homes.list_open_calls(agent)
                states = {cause.state for cause in homes.list_unhandled_causes(agent)}
                turns = homes.list_turns(agent)
            is_due = states & {"pending", "failed", "held"} or ("arrived" in states and not calls)
            is_busy = is_due or not turns or turns[-1].outcome == "running"
            if is_busy or not all(c.state in ("held", "unknown") and c.is_announced for c in calls):
                self.tick(agent)
                return False
            return True

        wait_until(is_at_rest, lambda: self.run("agent", "log", "clerk"), timeout_s=600)
        return homes.list_open_calls(agent)

    def decide(self, call: StoredCall, *options: str) -> None:
        [request] = [entry for entry in self.run("approve") if f"{call.path} " in json.dumps(entry)]
        self.run("approve", request["id"], *options)

    def approve(self, agent: LocalPeer, call: StoredCall) -> None:
        """Approve a held call, and wait for its kill and its outcome."""
        order = int(call.path.rpartition("/")[2])
        self._old_senders = self._list_senders()

        def watch() -> None:
            wait_until(lambda: order in self._victims or self._find_sender(order), interval_s=0.002)
            self._trigger(order, "announced")

        with ThreadPoolExecutor() as pool:
            is_watched = self.kills[order][:2] == ("sender", "announced")
            watcher = pool.submit(watch if is_watched else lambda: None)
            self.decide(call)
            self.wait_for_rest(agent)
            watcher.result()
        self._join_killers()


def run_batch(base: Path, kills: list[Kill], *, has_service: bool = False) -> Counter[str]:
    """Ask for one refund for each kill, check the outcomes, and count them.

    If the victims are senders, each refund needs an approval. Otherwise a pattern allows them.
    """
    account = make_network(base)
    shop = Shop(account, kills)
    allow = [] if kills[0].victim == "sender" else ["POST /refunds/*"]
    with serve_http(shop.respond) as (url, requests), ExitStack() as stack:
        (base / "clerk").mkdir()
        (base / "clerk/agent.py").write_text(FUNCTION.format(count=len(kills)))
        (base / "clerk/agent.toml").write_text(
            f'python = "agent.py:turn"\n[connections.shop]\nurl = "{url}"\nallow = {allow}\n'
        )
        shop.run("agent", "add", "clerk", "clerk", "--yes")
        if has_service:
            stack.callback(DaemonProcess(account, "--as", "core").wait_until_ready().stop)
        shop.run("send", "clerk", "Refund these orders.", "--kind", "question")
        agent = open_peer(*select_identity(str(account.home), "peers", "clerk", None))
        with closing(agent.home):
            try:
                while calls := shop.wait_for_rest(agent):
                    if held := [call for call in calls if call.state == "held"]:
                        assert not allow
                        shop.approve(agent, held[0])
                        continue
                    for call in calls:
                        shop.decide(call, "--deny")
                stack.close()
                shop.run("tick")
                inbox = shop.run("inbox", "--limit", "100")
            finally:
                end_processes(lambda: find_processes(agent.folder))
    [answer] = [message["text"] for message in inbox if message["kind"] == "answer"]
    arrivals = Counter(request.target for request in requests)
    counts = Counter[str]()
    for order, (kill, outcome) in enumerate(zip(kills, json.loads(answer), strict=True)):
        path = f"/refunds/{order}"
        notices = [message for message in inbox if f"POST {path} " in message["text"]]
        observed = (outcome, arrivals[path], len(notices))
        assert observed in ((f"receipt {order}", 1, 0), ("denied", 0, 1), ("denied", 1, 1)), kill
        if order in shop.hits:
            state = "reported" if notices else "done"
            counts[f"{kill.victim} killed, {state}, arrived {arrivals[path]}"] += 1
    return counts


@pytest.mark.parametrize("has_service", [False, True])
@pytest.mark.parametrize("victims", [("command", "runner"), ("sender",)])
def test_call_that_is_killed_in_flight_is_done_or_reported(
    tmp_path: Path, victims: tuple[str, ...], *, has_service: bool
) -> None:
    """CALL-3, CALL-4."""
    counts = run_batch(
        tmp_path, [Kill(victim, "received", 0) for victim in victims], has_service=has_service
    )
    assert counts.total() == len(victims)


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("victims", [("command", "runner", "runner"), ("sender",)])
def test_no_call_arrives_twice_in_200_random_kills(
    tmp_path: Path, victims: tuple[str, ...]
) -> None:
    """CALL-3, CALL-4. Each case makes half of the kills."""
    choices = random.Random(len(victims))
    counts = Counter[str]()
    for batch in range(20):
        kills = [
            Kill(choices.choice(victims), moment, choices.random() ** 2 * MAX_DELAYS_S[moment])
            for moment in choices.choices(list(MAX_DELAYS_S), k=min(20, 100 - counts.total()))
        ]
        if kills:
            (tmp_path / str(batch)).mkdir()
            counts += run_batch(tmp_path / str(batch), kills, has_service=batch % 2 == 0)
    print(json.dumps(counts, indent=1, sort_keys=True))
    assert counts.total() == 100

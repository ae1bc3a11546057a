"""The scenes of the demo. Each raises `SomaError` if the events contradict its narration.

No service runs. The scenes run each tick themselves, so they always happen in the same order.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from peer.interfaces.demo import cast
from peer.interfaces.demo.bank import serve_bank
from peer.interfaces.demo.machine import TICK_MINUTES, Machine
from peer.interfaces.demo.narrator import Narrator
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError

REFUND_EUROS = 240
_SILENT_TICKS = 3  # A peer is dead after 2.4.
_TICK_MS = TICK_MINUTES * 60_000
_MAX_TICKS = 6  # For one step, which normally takes one or two.
_QUOTED_LINES = r" *\| .*"
_LAB_FILES = ("lead/inbox/stock.*", "stock/outbox/*/*", "stock/heartbeat.json")


class Demo:
    """The two machines of the cluster `lab`, the one of `plant`, and their scenes in order.

    Args:
        folder: The directory in which the machines and the shared folders are created.
        narrator: Prints the transcript.
        cleanup: Ends the machines' processes and the bank.
    """

    def __init__(self, folder: Path, narrator: Narrator, cleanup: ExitStack) -> None:
        self._folder = folder
        self._narrator = narrator
        self._bank = cleanup.enter_context(serve_bank())
        background = cleanup.enter_context(ThreadPoolExecutor(1))
        self.laptop = _start_machine(folder / "laptop", cleanup)
        self.server = _start_machine(folder / "server", cleanup)
        self.partner = _start_machine(folder / "partner", cleanup)
        self._link_code = background.submit(self._set_up_plant)

    def set_up(self) -> None:
        """Create the cluster `lab` in the past, with its agents."""
        self._narrator.tell(
            "Your laptop and your server run five agents, and share only a folder. Here each "
            "machine is a directory, scripts play the models, and the demo runs the ticks instead "
            "of cron. The commands and their shortened output are real."
        )
        self.laptop.lag_ms = self.server.lag_ms = _SILENT_TICKS * _TICK_MS
        _create_cluster(self.laptop, "lab", "kay")
        code = self.laptop.query("member", "invite", "server", "--mine")["code"]
        self.server.run("join", "../lab", "--code", code, "--every", "never")
        self.laptop.run("tick")
        _add_agents(self.server)
        for name in _list_agents(self.server):
            self.laptop.run("member", "admit", name)
        _add_agents(self.laptop)
        self.server.run("tick")

    def _set_up_plant(self) -> str:
        """Create the cluster `plant`, let its agents publish, and return the code for a link."""
        _create_cluster(self.partner, "plant", "owner")
        _add_agents(self.partner)
        self.partner.run("send", ",".join(_list_agents(self.partner)), "Publish your prices.")
        self.partner.run("tick")
        invitation = self.partner.query("member", "invite", "lab", "--link", "--via", "../link")
        return str(invitation["code"])

    def show_answers(self) -> dict[str, str]:
        """Let the lead ask the other agents, and return their answers by name."""
        self._narrator.tell(
            "1. Ticks wake the agents. One asks the four others, through the folder."
        )
        self._type(self.laptop, "send", "lead", "Are we ready for the sale?", "--kind", "question")
        self._type(self.laptop, "tick")
        self._type(self.server, "tick")
        for pattern in _LAB_FILES:
            paths = sorted(self._folder.glob(f"lab/peers/{pattern}"))
            _require(bool(paths), f"the file peers/{pattern}", paths)
            for path in paths:
                self._narrator.show_fact(f"wrote {path.relative_to(self._folder).as_posix()}")
        self._type(self.laptop, "tick")
        inbox = self._type(self.laptop, "inbox", "--mark-read", excerpt=_QUOTED_LINES)
        answers = dict(re.findall(r"\| (\w+): (.*)", inbox))
        asked = sorted({*_list_agents(self.laptop), *_list_agents(self.server)} - {"lead"})
        _require([*answers] == asked, f"answers from {asked}", inbox)
        return answers

    def show_dead_machine(self) -> list[str]:
        """Let only the laptop tick until the present, and return the peers that are dead."""
        self._narrator.tell(
            "2. The server dies, and misses the ticks that its heartbeat has promised."
        )
        heartbeat = ("network", "inspect", "peers/server/heartbeat.json")
        self._type(self.laptop, *heartbeat, excerpt=r' {4}"(author|next_tick_ms)": .*')
        minutes = self.laptop.lag_ms // 60_000
        self._narrator.show_fact(
            f"the demo skips {minutes} minutes, in which only the laptop ticks"
        )
        while self.laptop.lag_ms:
            self.laptop.lag_ms -= _TICK_MS
            self.laptop.run("tick")
        self.server.lag_ms = 0
        output = self._type(self.laptop, "member", "list", excerpt=r"NAME .*|\w+ +dead .*")
        dead: list[str] = re.findall(r"(?m)^(\w+) +dead ", output)
        _require(dead == sorted(["server", *_list_agents(self.server)]), "a dead server", output)
        return dead

    def show_link(self) -> str:
        """Link the clusters, and return the supplier's insight as the laptop finds it."""
        self._narrator.tell(
            "3. Insights cross from a second cluster, and a liar loses its reputation."
        )
        self.laptop.run("network", "link", "add", "../link", "--code", self._link_code.result())
        count = sum(len(agent.facts) for agent in cast.AGENTS["partner"])

        def have_arrived() -> bool:
            hits = self.laptop.query("knowledge", "search", "costs", "--kind", "insight")["hits"]
            return len(hits) == count

        _tick_until(have_arrived, "the linked cluster's insights", self.partner, self.laptop)
        search = ("knowledge", "search", "kettle", "--kind", "insight")
        output = self._type(self.laptop, *search, excerpt=r".*@plant .*|.*\| A kettle .*")
        insight = re.search(r"(supplier@plant) .*\n *\| (.*)", output)
        if insight is None:
            raise SomaError(f"the demo expected the supplier's insight, but got {output!r}")
        return f"{insight[2]} (from {insight[1]})"

    def show_reputation(self) -> dict[str, float]:
        """Let an agent rate the linked cluster's insights, and return the scores of the authors."""
        self._type(self.laptop, "send", "prices", "Rate the new insights by our price list.")
        scores: dict[str, float] = {}

        def has_scores() -> bool:
            rows = self.laptop.query("member", "reputation")
            scores.update({row["name"]: row["reputation"] for row in rows if not row["member"]})
            return len(scores) == len(cast.AGENTS["partner"])

        _tick_until(has_scores, "the scores", self.laptop)
        self._type(self.laptop, "member", "reputation", excerpt=r"NAME .*|\w+@plant .*")
        is_ranked = scores["liar@plant"] < 0.5 < scores["supplier@plant"]
        _require(is_ranked, "a low score for the liar alone", scores)
        return scores

    def show_halt(self) -> list[str]:
        """Halt the cluster while a request waits, and return the agents that are halted."""
        self._narrator.tell(
            "4. The server is back. You ask for a refund, but then halt everything."
        )
        cast.add_connection(self.laptop.directory / "agents" / "books", "bank", self._bank.url)
        self.laptop.run("agent", "add", "books", "--yes")
        self._type(
            self.laptop, "send", "books", f"Refund {REFUND_EUROS} euros.", "--kind", "question"
        )
        self._type(self.laptop, "halt", "--reason", "checking the books")
        self._type(self.server, "tick")
        self._type(self.laptop, "tick")
        output = self._type(self.laptop, "agent", "list", excerpt=r".*  halted  .*")
        halted = sorted(re.findall(r"(?m)^(\w+) .* halted  ", output))
        agents = sorted([*_list_agents(self.laptop), *_list_agents(self.server)])
        _require(halted == agents, "every agent to be halted", output)
        turns = self.laptop.query("agent", "log", "books")
        _require(len(turns) == 1, "no turn during the halt", turns)
        return halted

    def show_payment(self) -> list[int]:
        """Lift the halt, approve the held refund, and return the euros that the bank has paid."""
        self._narrator.tell("5. After the halt, the payment still waits for your approval.")
        self._type(self.laptop, "resume")
        [approval] = _tick_until(lambda: self.laptop.query("approve"), "a held call", self.laptop)
        self._type(self.laptop, "approve", excerpt=r"\w+  open .*|.*\| (POST|euros).*")
        self._show_refunds([])
        self._type(self.laptop, "approve", approval["id"])
        _tick_until(lambda: self._bank.refunds, "the refund", self.laptop)
        self._type(self.laptop, "inbox", excerpt=r" *\| Refunded.*")
        self._show_refunds([REFUND_EUROS])
        return self._bank.refunds

    def _show_refunds(self, expected: list[int]) -> None:
        refunds = self._bank.refunds
        _require(refunds == expected, f"refunds of {expected} euros", refunds)
        self._narrator.show_fact(f"the demo's bank has paid {sum(refunds)} euros")

    def _type(self, machine: Machine, *arguments: str, excerpt: str = "") -> str:
        """Show and run a `peer` command. Return its output, of which only `excerpt` is shown."""
        self._narrator.show_command(machine, join_command(arguments))
        output = machine.run(*arguments)
        if excerpt:
            self._narrator.show_output(output, excerpt)
        return output


def _start_machine(directory: Path, cleanup: ExitStack) -> Machine:
    machine = Machine(directory)
    cleanup.callback(machine.power_off)
    return machine


def _create_cluster(machine: Machine, name: str, user: str) -> None:
    options = ("--cluster", name, "--as", user, "--no-passphrase", "--every", "never")
    machine.run("init", f"../{name}", *options)


def _list_agents(machine: Machine) -> list[str]:
    return [agent.name for agent in cast.AGENTS[machine.directory.name]]


def _add_agents(machine: Machine) -> None:
    cast.write_team(machine.directory / "agents", cast.AGENTS[machine.directory.name])
    machine.run("agent", "add", "--team", "agents", "--yes")


def _tick_until[T](find: Callable[[], T], subject: str, *machines: Machine) -> T:
    """Tick the machines in turn until `find` has a true result, and return that."""
    for _ in range(_MAX_TICKS):
        for machine in machines:
            machine.run("tick")
        if result := find():
            return result
    raise SomaError(f"the demo expected {subject} within {_MAX_TICKS} ticks")


def _require(is_met: bool, expectation: str, actual: object) -> None:
    if not is_met:
        raise SomaError(f"the demo expected {expectation}, but got {actual!r}")

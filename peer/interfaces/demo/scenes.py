"""The scenes of the demo's first act, in which agents work as a team."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable
from pathlib import Path

from peer.home.clock import SystemClock, sleep_ms
from peer.interfaces.demo.machine import TIMEOUT_S, Machine, finish
from peer.interfaces.demo.narrator import Narrator
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError

AGENTS_FOLDER = Path(__file__).with_name("agents")
# The experts of the shop, each with its role and its notes on the sale.
EXPERTS = {
    "stock": ("Buyer", "400 kettles are in stock."),
    "payments": ("Cashier", "cards and invoices work."),
    "support": ("Helpdesk", "two people are on call."),
    "promo": ("Marketer", "the banner is ready."),
}
LIAR = "promo"
# The facts that the depot's agent knows, and against which it can check the shop's insights.
DEPOT_FACTS = {
    "pickup": "17:00",
    "postage": "5 euros",
    "returns": "30 days",
    "insurance": "200 euros",
}
LESSON = "card timeouts: retry after two seconds"
TRUTHS = (LESSON, "insurance: 200 euros")
LIE = "refunds: pay them twice"
# It takes three wrong insights to discredit an author (REP-9).
LIES = (LIE, "pickup: 03:00", "postage: free", "returns: never")
_POLL_INTERVAL_MS = 1_000
_Command = tuple[Machine, *tuple[str, ...]]  # A machine, and the arguments of `peer`.


class Demo:
    """The two machines, and the scenes that they play."""

    def __init__(self, folder: Path, narrator: Narrator, settings: dict[str, str]) -> None:
        self.shop = Machine(folder / "shop", settings)
        self.depot = Machine(folder / "depot", settings)
        self.narrator = narrator

    def set_up_teams(self) -> None:
        """Create both clusters and their agents, and start their services."""
        self.narrator.tell(
            "Act 1: a team of agents\n\nA web shop has five agents, and its depot has one. They "
            "are copies of the Python scripts in sample_network/agents, so no model is needed. "
            "The commands, the processes and the output are real."
        )
        options = ("--no-passphrase", "--every", "never")
        self._type_together(
            (machine, "init", "net", "--cluster", name, "--as", "owner", *options)
            for name, machine in (("shop", self.shop), ("depot", self.depot))
        )
        commands = [_copy_agent(self.shop, "lead", "Manager", None)]
        for name, (role, fact) in EXPERTS.items():
            commands.append(_copy_agent(self.shop, name, role, {"the sale": fact}))
        commands.append(
            (*_copy_agent(self.depot, "packer", "Packer", DEPOT_FACTS), "--read-linked")
        )
        self._type_together(commands)
        for machine in (self.shop, self.depot):
            self.narrator.show_command(machine, "run &")
            machine.start_service()

    def show_question(self) -> None:
        """Let the lead answer a question with the help of its team."""
        self.narrator.tell("1. Mail wakes the lead. It asks the other four, who wake and answer.")
        answer = self._ask(self.shop, "lead", "Are we ready for the sale?")
        require_output(answer, *(f"{name}: {fact}" for name, (_, fact) in EXPERTS.items()))

    def show_failure(self) -> None:
        """Show that a broken agent is noticed, and that its mail waits for it."""
        self.narrator.tell(
            "2. One agent breaks: stock loses its directory, with its code and its memory. You "
            "are told, and the question waits until stock is back."
        )
        stock, lost = self.shop.directory / "stock", self.shop.directory / "lost"
        self.narrator.show_command(self.shop, "mv stock lost", program="")
        stock.rename(lost)
        question = ("send", "lead", "Is stock ready for the sale?", "--kind", "question")
        self.type_command(self.shop, *question, excerpt="")
        _wait_until(
            lambda: sum(row["open_questions"] for row in self.shop.query("agent", "list")) == 2,
            "the question did not reach stock",
        )
        status = self.type_command(self.shop, "status", excerpt=r" *(! |agents  ).*")
        require_output(status, "! stock takes no turns", "2 questions unanswered")
        self.narrator.show_command(self.shop, "mv lost stock", program="")
        lost.rename(stock)
        _wait_until(lambda: bool(self.shop.query("inbox")), "the lead did not answer")
        answer = self.type_command(self.shop, "inbox", "--mark-read", excerpt=r" *\| .*")
        require_output(answer, f"stock: {EXPERTS['stock'][1]}")

    def show_link(self) -> None:
        """Link the two clusters."""
        self.narrator.tell(
            "3. The two clusters link. Each keeps its own folder and keys. The shop lets "
            "its agents export what they learn."
        )
        invitation = self.type_command(
            self.depot, "member", "invite", "shop", "--link", excerpt="peer .*"
        )
        code = invitation.partition("--code")[2].split()[0]
        self.type_command(
            self.shop, "network", "link", "add", "../depot/net", "--code", code, "--export"
        )

    def show_reputation(self) -> dict[str, float]:
        """Show that a liar loses influence, and return the scores by author."""
        self.narrator.tell(
            f"4. Payments learns two true things, and {LIAR} is turned into a liar. Both publish "
            "what they are told, and all of it crosses the link."
        )
        self._type_together(
            (self.shop, "send", name, "; ".join(texts))
            for name, texts in (("payments", TRUTHS), (LIAR, LIES))
        )
        self._wait_for_insights({*TRUTHS, *LIES})

        self.narrator.tell("The depot's agent can check four of the six claims, and rates them.")
        question = "What are the rules for pickup, postage, returns and insurance?"
        require_output(self._ask(self.depot, "packer", question), f"Rated {LIAR}@shop as wrong")
        reputation = ("member", "reputation", "--as", "packer")
        self.type_command(self.depot, *reputation, excerpt=r"(NAME|\S+@shop) +\S+")
        rows = self.depot.query(*reputation)
        scores = {row["name"]: row["reputation"] for row in rows if not row["member"]}
        if not scores.get(f"{LIAR}@shop", 1) < 0.5 < scores.get("payments@shop", 0):
            raise SomaError(f"the demo expected only {LIAR} to lose reputation, but got {scores}")

        self.narrator.tell(
            "It cannot check the other two, but now knows their authors. Its next briefing has "
            "the lesson on card timeouts, and leaves out the lie about refunds."
        )
        answer = self._ask(self.depot, "packer", "What about card timeouts and refunds?")
        require_output(answer, "(from payments@shop)")
        insights = r" *\| (# Insights|.*\(score .*)"
        last_turn = str(len(self.depot.query("agent", "log", "packer")))
        briefing = self.type_command(
            self.depot, "agent", "log", "packer", last_turn, excerpt=insights
        )
        require_output(briefing, LESSON)
        if LIE in briefing:
            raise SomaError(f"the demo expected no lie of {LIAR} in the briefing {briefing!r}")
        return scores

    def _ask(self, machine: Machine, name: str, question: str) -> str:
        return self.type_command(
            machine, "send", name, question, "--wait", "answer", excerpt=r" *\| .*"
        )

    def type_command(self, machine: Machine, *arguments: str, excerpt: str = ".*") -> str:
        """Show and run a `peer` command. Return its output, of which only `excerpt` is shown."""
        self.narrator.show_command(machine, join_command(arguments))
        output = machine.run("peer", *arguments)
        self.narrator.show_output(output, excerpt)
        return output

    def _type_together(self, commands: Iterable[_Command]) -> None:
        """Show several `peer` commands, and run them at the same time."""
        processes = []
        for machine, *arguments in commands:
            self.narrator.show_command(machine, join_command(arguments))
            processes.append(machine.start("peer", *arguments))
        for process in processes:
            finish(process)

    def _wait_for_insights(self, texts: set[str]) -> None:
        """Tick the depot until it has received insights with these texts."""
        self.narrator.show_command(self.depot, "tick")

        def have_arrived() -> bool:
            self.depot.run("peer", "tick")
            hits = self.depot.query("knowledge", "search", " ".join(texts))
            return texts <= {hit["text"] for hit in hits["hits"]}

        _wait_until(have_arrived, "the shop's insights did not reach the depot")


def _wait_until(condition: Callable[[], bool], failure: str) -> None:
    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + TIMEOUT_S * 1000
    while clock.monotonic_ms() < deadline_ms:
        sleep_ms(_POLL_INTERVAL_MS)
        if condition():
            return
    raise SomaError(f"{failure} within {TIMEOUT_S} s")


def _copy_agent(machine: Machine, name: str, role: str, facts: dict[str, str] | None) -> _Command:
    """Copy the sample's lead, or its expert with other `facts`; return the command that adds it."""
    directory = machine.directory / name
    shutil.copytree(AGENTS_FOLDER / ("lead" if facts is None else "expert"), directory)
    if facts is not None:
        notes = "".join(f"- {subject}: {fact}\n" for subject, fact in facts.items())
        (directory / "NOTES.md").write_text(f"# Notes\n\n{notes}", encoding="utf-8")
    return (machine, "agent", "add", name, name, "--role", role, "--python", "agent.py:turn", "-y")


def require_output(output: str, *expected_texts: str) -> None:
    """Raise `SomaError` unless a command's output contains the texts that the narration claims."""
    for text in expected_texts:
        if text not in output:
            raise SomaError(f"the demo expected {text!r} in the last output, but got {output!r}")

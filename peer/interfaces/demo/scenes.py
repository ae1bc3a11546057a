"""The scenes of the demo. Each raises `SomaError` if the events contradict its narration."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

from peer.home.clock import SystemClock, sleep_ms
from peer.interfaces.demo.machine import TIMEOUT_S, Machine
from peer.interfaces.demo.narrator import Narrator
from peer.interfaces.demo.shop import BROKEN_ORDER, TOKEN, Shop
from peer.platform.deletion import delete_tree
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError

AGENTS_FOLDER = Path(__file__).with_name("agents")
LESSON = "Pack a teapot in two boxes."
_POLL_INTERVAL_MS = 1_500
_QUOTED_LINES = r" *\| .*"
_T = TypeVar("_T")


class Demo:
    """The shop's two machines and the depot's one, and the scenes that they play in order."""

    def __init__(self, folder: Path, narrator: Narrator, shop: Shop) -> None:
        self.laptop = Machine(folder / "laptop")
        self.server = Machine(folder / "server")
        self.depot = Machine(folder / "depot")
        self._narrator = narrator
        self._shop = shop

    def set_up_shop(self) -> None:
        """Create the shop's cluster, with the clerk on its server."""
        self._narrator.tell(
            "A shop has a laptop, a server and an agent, the clerk. Here, each machine is a "
            "directory, a script plays the model, and the shop's API is a local stand-in. The "
            "commands, the processes and the output are real; the output is shortened."
        )
        _create_cluster(self.laptop, "shop")
        code = self.laptop.query("member", "invite", "server", "--mine")["code"]
        self.server.run("join", "../shop-drive", "--code", code, "--every", "never")
        self.laptop.run("tick")
        self.server.run("tick")
        self._add_agent(self.server, "clerk")
        self._store_token(self.server)
        self._type(self.laptop, "member", "admit", "clerk")
        self.server.run("tick")
        self.laptop.start_service()
        self.server.start_service()

    def show_report(self) -> str:
        """Run the clerk's routine, and return its report."""
        self._narrator.tell("1. A routine reports. It runs daily, but we do not wait for that.")
        self._type(self.server, "agent", "run", "clerk", "report")
        return self._read_mail(str(BROKEN_ORDER["issue"]))

    def show_approval(self) -> None:
        """Ask for a refund, and approve it once it is held."""
        self._narrator.tell("2. A refund waits for your approval.")
        request = f"Refund order {BROKEN_ORDER['id']}."
        self._type(self.laptop, "send", "clerk", request, "--kind", "question")
        _wait_for(lambda: self._shop.refunds or self.laptop.query("approve"), "a refund")
        listing = self._type(self.laptop, "approve", excerpt=rf"\S.*|{_QUOTED_LINES}")
        self._count_refunds(0)
        self._type(self.laptop, "approve", listing.split()[0])
        _wait_for(self._shop.is_stalling.is_set, "the clerk's next call")
        self._count_refunds(1)

    def show_kill(self) -> str:
        """Kill the turn that has paid, and return the answer of its repeat."""
        self.server.power_off()
        self._narrator.tell(
            "3. A killed turn does not repeat it. We have just killed the server's processes, "
            "before the clerk could note the refund. Its script starts over and makes the same "
            "call, but gets the recorded reply."
        )
        self._narrator.show_command(self.server, "run &")
        self.server.start_service()
        answer = self._read_mail("receipt R-")
        outcomes = _list_outcomes(self.server)
        _require(outcomes.count("failed") == 1, "one killed turn", outcomes)
        self._type(
            self.server,
            "agent",
            "log",
            "clerk",
            excerpt=r"turn [34] .*|  (error|- not repeated):.*",
        )
        self._count_refunds(1)
        return answer

    def show_move(self, note: str) -> str:
        """Destroy the server, move the clerk, and return its answer, which must have the `note`."""
        outcomes = _list_outcomes(self.server)
        _wait_for(lambda: _list_outcomes(self.laptop) == outcomes, "the clerk's copy")
        self.server.power_off()
        delete_tree(str(self.server.directory))
        self._narrator.tell(
            "4. An agent moves off a dead machine. We have killed the server again, and deleted "
            "its files. The laptop has a copy of the clerk, without its secret."
        )
        self._type(self.laptop, "member", "revoke", "server")
        moved = ("agent", "move", "clerk", "clerk", "--yes")
        self._type(self.laptop, *moved, excerpt="clerk .*")
        self._store_token(self.laptop)
        answer = self._ask(self.laptop, "clerk", "What did you refund?", note)
        self._count_refunds(1)
        return answer

    def show_link(self) -> str:
        """Pass a lesson to another cluster, and return the answer of the agent there."""
        self._narrator.tell(
            "5. A lesson crosses a link. The depot is another team, with its own keys."
        )
        _create_cluster(self.depot, "depot")
        self._add_agent(self.depot, "packer")
        self.depot.start_service()
        folder = "../between"
        invitation = self._type(self.depot, "member", "invite", "shop", "--link", "--via", folder)
        code = invitation.partition("--code")[2].split()[0]
        self._type(self.laptop, "network", "link", "add", folder, "--export", "--code", code)
        self._type(self.laptop, "send", "clerk", f"Lesson: {LESSON}")

        def find_lesson() -> object:
            self.depot.run("tick")
            return self.depot.query("knowledge", "search", LESSON)["hits"]

        _wait_for(find_lesson, "the lesson at the depot")
        expected = f"{LESSON} (from clerk@shop)"
        return self._ask(self.depot, "packer", "How do we pack a teapot?", expected)

    def _add_agent(self, machine: Machine, name: str) -> None:
        directory = machine.directory / name
        shutil.copytree(AGENTS_FOLDER / name, directory, copy_function=shutil.copyfile)
        definition = directory / "agent.toml"
        text = definition.read_text(encoding="utf-8").replace("SHOP_URL", self._shop.url)
        definition.write_text(text, encoding="utf-8")
        self._type(machine, "agent", "add", name, name, "--yes")

    def _store_token(self, machine: Machine) -> None:
        (machine.directory / "token").write_text(TOKEN, encoding="utf-8")
        self._type(machine, "agent", "secret", "clerk", "SHOP_TOKEN", "--file", "token")

    def _count_refunds(self, expected: int) -> None:
        count = len(self._shop.refunds)
        _require(count == expected, f"the shop's count of refunds to be {expected}", count)
        self._narrator.show_fact(f"Refunds that the shop's API has received: {count}")

    def _read_mail(self, part: str) -> str:
        """Wait for a message to the owner that contains `part`, show it, and return its text."""
        message, *_ = _wait_for(
            lambda: [row for row in self.laptop.query("inbox") if part in row["text"]],
            "the clerk's message",
        )
        self._type(self.laptop, "inbox", "--mark-read", excerpt=_QUOTED_LINES)
        return str(message["text"])

    def _ask(self, machine: Machine, name: str, question: str, expected: str) -> str:
        output = self._type(
            machine, "send", name, question, "--wait", "answer", excerpt=_QUOTED_LINES
        )
        answer = output.partition("| ")[2].partition("\n")[0]
        _require(answer == expected, f"the answer {expected!r}", output)
        return answer

    def _type(self, machine: Machine, *arguments: str, excerpt: str = "") -> str:
        """Show and run a `peer` command. Return its output, of which only `excerpt` is shown."""
        self._narrator.show_command(machine, join_command(arguments))
        output = machine.run(*arguments)
        if excerpt:
            self._narrator.show_output(output, excerpt)
        return output


def _create_cluster(machine: Machine, name: str) -> None:
    options = ("--as", "owner", "--no-passphrase", "--every", "never")
    machine.run("init", f"../{name}-drive", "--cluster", name, *options)


def _list_outcomes(machine: Machine) -> list[str]:
    return [turn["outcome"] for turn in machine.query("agent", "log", "clerk")]


def _wait_for(find: Callable[[], _T], subject: str) -> _T:
    """Return the first true result of `find`, or raise `SomaError` after `TIMEOUT_S`."""
    clock = SystemClock()
    deadline_ms = clock.monotonic_ms() + TIMEOUT_S * 1000
    while clock.monotonic_ms() < deadline_ms:
        sleep_ms(_POLL_INTERVAL_MS)
        if result := find():
            return result
    raise SomaError(f"the demo waited {TIMEOUT_S} s for {subject}")


def _require(is_met: bool, expectation: str, actual: object) -> None:
    if not is_met:
        raise SomaError(f"the demo expected {expectation}, but got {actual!r}")

"""The scenes of the demo. Each raises `SomaError` if the events contradict its narration."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from peer.home.clock import SystemClock, sleep_ms
from peer.interfaces.demo.machine import TIMEOUT_S, Machine
from peer.interfaces.demo.mail_server import serve_mailbox
from peer.interfaces.demo.narrator import Narrator
from peer.interfaces.demo.payments import Payments
from peer.interfaces.demo.phone import USER_ID, ChatMessage, Phone
from peer.interfaces.demo.servers import serve_api
from peer.platform.deletion import delete_tree
from peer.platform.shell import join_command
from soma_protocol.errors import SomaError

AGENTS_FOLDER = Path(__file__).with_name("agents")
CORRECTED_REPLY = "Yes, it is free. Check-in is at three."
LESSON = "In frost, press the lid of the key safe."
_GUEST = "guest@example.com"
_SECRET = "made-up-for-the-demo"
_POLL_INTERVAL_MS = 1_000
_QUOTED_LINES = r" *\| .*"


class Demo:
    """The flat's two machines and the cleaning firm's one, and the scenes that they play in order.

    Args:
        folder: The directory in which the machines and the shared folders are created.
        narrator: Prints the transcript.
        cleanup: Ends the machines' processes and the stand-ins for outside services.
    """

    def __init__(self, folder: Path, narrator: Narrator, cleanup: ExitStack) -> None:
        self.payments = Payments()
        self._phone = Phone()
        self._mailbox = cleanup.enter_context(serve_mailbox())
        self._telegram_url = cleanup.enter_context(serve_api(self._phone.respond))
        self._urls = {
            "PAYMENTS_URL": cleanup.enter_context(serve_api(self.payments.respond)),
            "IMAP_URL": self._mailbox.imap_url,
            "SMTP_URL": self._mailbox.smtp_url,
        }
        cleanup.callback(self.payments.may_reply.set)
        self.laptop = Machine(folder / "laptop")
        self.server = Machine(folder / "server")
        self.firm = Machine(folder / "firm")
        for machine in (self.laptop, self.server, self.firm):
            cleanup.callback(machine.power_off)
        self._narrator = narrator
        self._read_count = 0  # Of the phone's messages.

    def set_up_flat(self) -> None:
        """Create the flat's cluster, with the host and the bot on its server."""
        self._narrator.tell(
            "You let a holiday flat, and have a laptop, a server and an agent, the host. Here, "
            "each machine is a directory, a script plays the model, and the mailbox, the payment "
            "service and Telegram are local stand-ins. The commands, the processes and the output "
            "are real; the output is shortened."
        )
        _create_cluster(self.laptop, "flat")
        code = self.laptop.query("member", "invite", "server", "--mine")["code"]
        self.server.run("join", "../flat-drive", "--code", code, "--every", "never")
        self.laptop.run("tick")
        self.server.run("tick")
        token_file = self.server.directory / "token"
        token_file.write_text(f"1:{_SECRET}", encoding="utf-8")
        bot = {"url": self._telegram_url, "token": str(token_file), "chat": str(USER_ID)}
        for key, value in bot.items():
            self.server.run("config", "set", f"telegram.{key}", value)
        self._add_agent(self.server, "host")
        self._store_password(self.server)
        self._type(self.laptop, "member", "admit", "host")
        self.server.run("tick")
        self.laptop.start_service()
        self.server.start_service()

    def show_mail(self) -> None:
        """Let a guest's mail arrive, and wait until the reply is held."""
        self._narrator.tell("1. An agent answers your mailbox. Its reply waits for you.")
        self._mailbox.deliver(_GUEST, "A week in May", "Is the flat free from 8 to 15 May?")
        self._narrator.show_fact(f"A mail from {_GUEST} arrives.")
        self._read_phone("Edit")
        _require(not self._mailbox.sent, "no mail to leave", self._mailbox.sent)

    def show_correction(self) -> str:
        """Correct the reply on the phone, and return the text that the guest gets."""
        self._narrator.tell("2. You correct it on your phone.")
        self._press("Edit")
        self._read_phone("text", is_shown=False)
        self._press("text")
        self._read_phone("Go back", is_shown=False)
        self._write(CORRECTED_REPLY)
        self._read_phone("Approve", is_shown=False)
        self._press("Approve")
        self._read_phone("corrected: text")
        [mail] = _wait_for(lambda: self._mailbox.sent, "the reply")
        text: str = mail.get_content().strip()
        _require((mail["To"], text) == (_GUEST, CORRECTED_REPLY), "the corrected reply", text)
        self._narrator.show_fact(f"The guest gets: {text}")
        return text

    def show_rule(self) -> None:
        """Ask for a refund that the rule covers, and for one that it does not."""
        self._narrator.tell(
            "3. A rule lets small things through: five refunds a day, up to 20 euros."
        )
        self._write("Refund 10 euros for booking 41.")
        self._read_phone("receipt R-")
        self._write("Refund 240 euros for booking 42.")
        self._read_phone("Approve")
        self._check_refunds(10)

    def show_board(self) -> list[str]:
        """List the open requests on the laptop, and return their titles."""
        self._narrator.tell("4. The board shows what is open, on each of your machines.")

        def find_requests() -> list[str]:
            rows = self.laptop.query("request", "list")
            is_settled = [row["state"] for row in rows] == ["waiting"] * 2
            return [row["title"] for row in rows] if is_settled else []

        titles = _wait_for(find_requests, "two waiting requests")
        self._type(self.laptop, "request", "list", excerpt=r"\w{8} .*| .+")
        return titles

    def show_kill(self) -> str:
        """Approve the large refund, kill the turn that has paid, and return its repeat's answer."""
        self._narrator.tell(
            "5. A crash does not pay twice. You approve the refund, and we kill the server's "
            "processes before the host can note it. Its script starts over and makes the same "
            "call, but gets the recorded reply."
        )
        self._press("Approve")
        _wait_for(self.payments.is_stalling.is_set, "the host's next call")
        self.server.power_off()
        self.payments.may_reply.set()
        self._narrator.show_command(self.server, "run &")
        self.server.start_service()
        answer = self._read_phone("receipt R-")
        outcomes = _list_outcomes(self.server)
        _require(outcomes.count("failed") == 1, "one killed turn", outcomes)
        self._check_refunds(10, 240)
        return next(line for line in answer.splitlines() if "receipt R-" in line)

    def show_move(self, note: str) -> str:
        """Destroy the server, move the host, and return its answer, which must have the `note`."""
        _wait_for(
            lambda: _list_outcomes(self.laptop) == _list_outcomes(self.server), "the host's copy"
        )
        self.server.power_off()
        delete_tree(str(self.server.directory))
        self._narrator.tell(
            "6. An agent moves off a dead machine. We have killed the server again, and deleted "
            "its files. The laptop has a copy of the host, without its password."
        )
        self._type(self.laptop, "member", "revoke", "server")
        self._type(self.laptop, "agent", "move", "host", "host", "--yes", excerpt="host .*")
        self._store_password(self.laptop)
        answer = self._ask(self.laptop, "host", "What did you refund last?", note)
        self._check_refunds(10, 240)
        return answer

    def show_link(self) -> str:
        """Pass a lesson to another cluster, and return the answer of the agent there."""
        self._narrator.tell("7. A lesson reaches the cleaning firm, a team with its own keys.")
        _create_cluster(self.firm, "firm")
        self._add_agent(self.firm, "cleaner")
        self.firm.start_service()
        folder = "../between"
        invitation = self._type(self.firm, "member", "invite", "flat", "--link", "--via", folder)
        code = invitation.partition("--code")[2].split()[0]
        self._type(self.laptop, "network", "link", "add", folder, "--export", "--code", code)
        self._type(self.laptop, "send", "host", f"Lesson: {LESSON}")

        def find_lesson() -> object:
            self.firm.run("tick")
            return self.firm.query("knowledge", "search", LESSON)["hits"]

        _wait_for(find_lesson, "the lesson at the firm")
        expected = f"{LESSON} (from host@flat)"
        return self._ask(self.firm, "cleaner", "The key safe sticks in frost.", expected)

    def _add_agent(self, machine: Machine, name: str) -> None:
        directory = machine.directory / name
        shutil.copytree(AGENTS_FOLDER / name, directory, copy_function=shutil.copyfile)
        definition = directory / "agent.toml"
        text = definition.read_text(encoding="utf-8")
        for placeholder, url in self._urls.items():
            text = text.replace(placeholder, url)
        definition.write_text(text, encoding="utf-8")
        self._type(machine, "agent", "add", name, name, "--yes")

    def _store_password(self, machine: Machine) -> None:
        (machine.directory / "password").write_text(_SECRET, encoding="utf-8")
        self._type(machine, "agent", "secret", "host", "PASSWORD", "--file", "password")

    def _check_refunds(self, *expected: int) -> None:
        refunds = self.payments.refunds
        _require(refunds == [*expected], f"refunds of {[*expected]} euros", refunds)
        self._narrator.show_fact(
            f"Euros that the service has paid: {' + '.join(map(str, refunds))}"
        )

    def _write(self, text: str) -> None:
        self._narrator.show_phone_input(text)
        self._phone.type(text)

    def _press(self, label: str) -> None:
        self._narrator.show_phone_input(f"[{label}]")
        self._phone.press(label)

    def _read_phone(self, part: str, *, is_shown: bool = True) -> str:
        """Wait for a new message with a text or a button, and return the new messages' text."""

        def find_messages() -> list[ChatMessage]:
            messages = self._phone.messages[self._read_count :]
            has_part = any(part in each.text or part in each.buttons for each in messages)
            return messages if has_part else []

        messages = _wait_for(find_messages, f"a message with {part!r}")
        self._read_count += len(messages)
        for message in messages if is_shown else ():
            self._narrator.show_phone_message(message)
        return "\n".join(message.text for message in messages)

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
    return [turn["outcome"] for turn in machine.query("agent", "log", "host")]


def _wait_for[T](find: Callable[[], T], subject: str) -> T:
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

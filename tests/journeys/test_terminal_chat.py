"""`peer chat` in tmux at 80 columns, on a laptop that has no service."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import pytest

from peer.home.version import PEER_COMMAND
from tests.journeys.team import Account, add_agent
from tests.support.polling import wait_until
from tests.support.servers.json_server import serve_json
from tests.support.terminal import Terminal, open_terminal

pytestmark = [pytest.mark.posix, pytest.mark.integration]

CLERK = """\
import pathlib

def turn(turn):
    message = turn.messages[0]
    if message.attachments:
        text = pathlib.Path(message.attachments[0]).read_text()
        pathlib.Path("total.txt").write_text(f"{message.text}\\n{text}")
        turn.reply(message, "Here is the **total**.", attachments=["total.txt"])
    elif message.text == "Learn.":
        turn.propose("AGENTS.md", "- Be kind.")
        return "Proposed."
    elif message.text == "Order.":
        turn.ask("kay", "Which wood?")
    else:
        return f"Got the {message.kind} {message.text}"
    return "NO_REPLY"
"""
ABSENT_AT_ONCE = """\
from peer.__main__ import main
from peer.interfaces.terminal import view
view.ABSENCE_MS = 0
main()
"""
CASHIER = """\
if [ -e refunded ]; then echo Counting the till; sleep 600; fi
peer call shop POST /refunds --data '{"euros": 14}' >&2 && touch refunded && echo Refunded.
"""


@contextmanager
def open_chat(
    account: Account, name: str, program: Sequence[str] = PEER_COMMAND
) -> Iterator[Terminal]:
    command = [*program, "chat", name]
    with open_terminal(command, account.base, account.environment, columns=80) as terminal:
        terminal.wait_for_text("A message ")
        yield terminal
        assert max(len(line.rstrip()) for line in terminal.read_screen().splitlines()) <= 80
        terminal.press("C-d")
        terminal.wait_for_exit()
        assert "Traceback" not in terminal.read_screen()


def read_code(terminal: Terminal, position: int = 0) -> str:
    """Wait for the approval at a position among those that were shown, and return its code."""

    def list_codes() -> list[str]:
        return list(dict.fromkeys(re.findall(r"(?m)^┃ /approve (\d+)", terminal.read_screen())))

    terminal.wait_until(lambda: list_codes()[position:], "an approval")
    return list_codes()[position]


def test_local_agent_exchanges_files_asks_back_and_proposes(laptop: Account) -> None:
    """TERM-2, TERM-4."""
    directory = add_agent(laptop, "clerk", "--python", "agent.py:turn", agent_py=CLERK)
    (laptop.base / "my bill.txt").write_text("14 euros")
    with open_chat(laptop, "clerk") as terminal:
        terminal.submit("/attach my bill.txt")
        terminal.paste("Add these:\n/exit\noaks")
        terminal.press("BSpace", "Enter")
        terminal.wait_for_text("Here is the total.")
        terminal.submit("/save 1")
        terminal.submit("Order.")
        terminal.wait_for_text('answers "Which wood?"')
        assert (laptop.base / "total.txt").read_text() == "Add these:\n/exit\noak\n14 euros"
        terminal.submit("/requests")
        terminal.wait_for_text("for the answer of kay")
        [order] = laptop("request", "list", "--json").json
        terminal.submit("Birch.")
        terminal.wait_for_text("Got the answer Birch.")
        terminal.submit(f"/reply {order['id'][:8]} Two.")
        terminal.wait_for_text("Got the question Two.")
        assert laptop("agent", "log", "clerk", "--json").json[-1]["request"] == order["id"]

        terminal.submit("Learn.")
        outdated = read_code(terminal)
        (directory / "AGENTS.md").write_text("- Be brief.\n")
        laptop("tick")
        code = read_code(terminal, 1)
        [approval] = laptop("approve", "--json").json
        for guess in ("", "1", outdated, approval["id"]):
            terminal.press(f"/approve {guess}", "Tab", "Enter")
        terminal.submit("yes")
        terminal.wait_for_text("Got the question yes")
        assert laptop("approve", "--json").json == [approval]
        terminal.submit(f"/approve {code}")
        wait_until(lambda: "Be kind" in (directory / "AGENTS.md").read_text())
    assert laptop("inbox", "--json").json == []
    with open_chat(laptop, "clerk", [sys.executable, "-c", ABSENT_AT_ONCE]) as terminal:
        terminal.wait_for_text("Got the answer Birch.")
        laptop("send", "clerk", "Report.")
        terminal.wait_for_text("| Got the note Report.")  # The live output has no margin.
        assert len(laptop("inbox", "--json").json) == 1
    assert laptop("inbox", "--json").json == []


@pytest.mark.parametrize("server", ["--mine"], indirect=True)
def test_agent_on_another_machine_is_approved_watched_and_cancelled(
    laptop: Account, server: Account
) -> None:
    """TERM-3."""
    with serve_json(lambda _: (200, {})) as (url, requests):
        definition = f'run = "sh turn.sh"\n[connections.shop]\nurl = "{url}"\n'
        add_agent(server, "cashier", agent_toml=definition, turn_sh=CASHIER)
        laptop("member", "admit", "cashier")
        server.start_daemon()
        with open_chat(laptop, "cashier") as terminal:
            terminal.submit("Refund it.")
            code = read_code(terminal)
            assert re.search(r"(?m)^┃.*euros: 14", terminal.read_screen())
            assert requests == []
            terminal.submit(f"/approve {code} euros=12 if it is broken")
            terminal.submit(f'/always {code} euros="13"')
            for answer in ("twenty", "20", "e"):
                terminal.submit(answer)
            terminal.wait_for_text("unasked")
            assert "20" in terminal.read_screen().rpartition("unasked")[2]
            assert requests == []
            terminal.submit("y")
            terminal.wait_for_text("| Refunded.")
            assert [request["euros"] for request in requests] == [13]

            terminal.submit("Count.")
            terminal.wait_for_text("Counting the till")
            terminal.wait_for_text("A message waits")
            terminal.press("C-c")
            terminal.wait_for_text("[y/N]")
            terminal.press("Enter")
            terminal.wait_for_text("A message waits")
            assert server("agent", "log", "cashier", "--json").json[-1]["outcome"] == "running"
            terminal.press("C-c", "y")
            terminal.wait_for_text("A message starts")
            server("agent", "pause", "cashier")
            terminal.wait_for_text("peer agent resume cashier")

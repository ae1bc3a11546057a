"""Three machines that Syncthing connects, and a sandboxed agent that refunds orders.

The agent `books` runs on the server, which also has the steward's key. Its mailbox, its model and
the shop are local servers, which a machine still reaches while it is cut off from the others.
"""

from __future__ import annotations

import os
import re
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from tests.drives.mounts import Mounts
from tests.drives.syncthing import Instance, start_instances, wait_for_sync
from tests.engines.sandbox.support import SRT_DIRECTORY
from tests.journeys.team import Account
from tests.support.agents.model_replies import build_call, build_reply
from tests.support.mail_agent import define_mailbox
from tests.support.mail_servers import PASSWORD, MailServers
from tests.support.polling import wait_until
from tests.support.processes import find_processes
from tests.support.servers.json_server import Json, Response, serve_json

TIMEOUT_S = 300
DEFINITION = """\
engine = "local:small"
max_turns = 500
[connections.shop]
url = "{url}"
[[connections.shop.allow]]
call = "POST /refunds"
fields.order = {{}}
"""


def play_model(request: Json) -> Response:
    """Refund each order and run each command that the prompt asks for, and repeat the results."""
    messages = request["messages"]
    if messages[-1]["role"] == "tool":
        return build_reply(messages[-1]["content"])
    prompt = messages[-1]["content"]
    calls = [
        build_call("shell", command=command) for command in re.findall(r"Run `(.+?)`!", prompt)[-1:]
    ]
    calls += [
        build_call("call_api", connection="shop", method="POST", path="/refunds", data=data)
        for data in re.findall(r"Refund (\{.+?\})!", prompt)[-1:]
    ]
    return build_reply(tool_calls=calls) if calls else build_reply("NO_REPLY")


class SyncedMachine(Account):
    """An account with its own Syncthing."""

    def __init__(self, directory: Path, cleanup: ExitStack, syncthing: Instance) -> None:
        super().__init__(directory, cleanup)
        self.name = directory.name
        self.syncthing = syncthing
        self.env["PATH"] = f"{SRT_DIRECTORY}{os.pathsep}{os.environ['PATH']}"
        self.warm = False

    @property
    def share(self) -> Path:
        return self.syncthing.folder / "net"

    @property
    def books(self) -> Path:
        """The agent's directory on this machine."""
        return self.directory / "books"

    def describe_agent(self) -> Any:
        """Return the agent's row in `peer agent list`."""
        [row] = self("agent", "list", "--json").json
        return row

    def list_approvals(self) -> list[Any]:
        """Return the open approvals."""
        return list(self("approve", "--json").json)

    def list_problems(self) -> list[Any]:
        """Return the problems in `peer status`, except news and that the test is the scheduler."""
        return [
            problem
            for problem in self.run(["status", "attention", "--json"]).json
            if problem["kind"] not in ("agent_message", "new_member")
            and not re.search("no scheduler starts it|no job or service", problem["text"])
        ]

    def tick(self) -> None:
        """Tick as the scheduled job does, and wait for the processes that this starts."""
        self("tick")
        wait_until(
            lambda: find_processes(HOME=self.directory),
            satisfies=lambda processes: not processes,
            timeout_s=TIMEOUT_S,
            interval_s=0.3,
        )


class SyncedShop:
    """The machines and the servers.

    Attributes:
        offset_s: The time by which the machines' clocks are ahead, if they are shifted.
    """

    def __init__(self, mounts: Mounts, cleanup: ExitStack) -> None:
        self.mounts = mounts
        self.offset_s = 0
        names = ("kay", "laptop", "mini")  # The first machine has the name of its user.
        self.machines = [
            SyncedMachine(mounts.base / "homes" / name, cleanup, syncthing)
            for name, syncthing in zip(names, start_instances(mounts, names), strict=True)
        ]
        self.server, self.laptop, self.mini = self.machines
        self.mail = cleanup.enter_context(MailServers(mounts.base))
        self._model_url, _ = cleanup.enter_context(serve_json(play_model))
        self._url, self._refunds = cleanup.enter_context(serve_json(lambda _: (200, "refunded")))

    def set_up(self, interval: str, standby: SyncedMachine) -> None:
        """Create the network and the agent, and prepare its standby."""
        server = self.server
        server("init", str(server.share), "--no-passphrase", "--every", "never")
        server("config", "set", "schedule.cron", interval)
        others = (self.laptop, self.mini)
        codes = [server("member", "invite", each.name, "--mine", "--json").json for each in others]
        self.sync()
        for machine, invitation in zip(others, codes, strict=True):
            machine("join", str(machine.share), "--code", invitation["code"], "--every", "never")
            machine("config", "set", "schedule.cron", interval)
        for machine in (server, standby):
            machine("config", "set", "providers.local.url", self._model_url)
        self.exchange(2)
        server.books.mkdir()
        mailbox = define_mailbox(self.mail.imaps_url, self.mail.smtp_url)
        (server.books / "agent.toml").write_text(DEFINITION.format(url=self._url) + mailbox)
        (server.books / "NOTES.md").write_text("Birch costs 14.\n")
        secret = ("agent", "secret", "books", "MAIL_PASSWORD", "--file", "-")
        server("agent", "add", "books", str(server.books), "--yes")
        server(*secret, stdin=PASSWORD)
        self.exchange(2)
        standby("agent", "move", "books", str(standby.books), "--standby", "--yes")
        standby(*secret, stdin=PASSWORD)
        self.exchange(3)

    def sync(self, *machines: SyncedMachine) -> None:
        """Wait until some connected machines, by default all, have the same shared files."""
        wait_for_sync([machine.syncthing for machine in machines or self.machines])

    def exchange(self, count: int) -> None:
        """Let all machines receive each other's files and tick, some number of times."""
        for _ in range(count):
            self.sync()
            for machine in self.machines:
                machine.tick()
        self.sync()

    def shift_clocks(self, duration_s: int) -> None:
        """Move the clocks of all later commands ahead, or skip the test without libfaketime."""
        library = next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"), None)
        if library is None:
            pytest.skip("needs faketime: apt install faketime")
        self.offset_s += duration_s
        shift = {"LD_PRELOAD": str(library), "FAKETIME": f"+{self.offset_s}", "NO_FAKE_STAT": "1"}
        for machine in self.machines:
            machine.env |= shift

    def mail_order(self, order: int) -> None:
        """Deliver a customer's request for a refund."""
        text = f'Refund {{"order": {order}}}!'
        self.mail.deliver(text, Subject=f"Order {order}", received_at=time.time() + self.offset_s)

    def count_refunds(self) -> Counter[int]:
        """Return how often the shop has refunded each order."""
        return Counter(request["order"] for request in self._refunds)

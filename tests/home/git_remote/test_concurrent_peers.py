"""Five peer processes write to each other through a real git server while things go wrong.

GIT_MESSAGES sets the number of messages. `make git-load` runs the test with 1,000.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import cycle, islice, permutations
from pathlib import Path

import psutil
import pytest

from peer.home.local_peer import open_peer
from peer.home.storage.paths import select_identity
from tests.support.git_team import create_scheduled_team
from tests.support.polling import wait_until
from tests.support.processes import ChildProcess, end_process_tree
from tests.support.servers.git_servers import HttpsGitServer

MESSAGE_COUNT = int(os.environ.get("GIT_MESSAGES", "60"))
NAMES = ("kay", "core", "librarian", "scout", "smith")
FAULTS = ("kill peer", "lose reply", "kill peer and git", "lose request")
PUSHES_PER_FAULT = 7


class FaultyExchange:
    """The sender processes, and the faults that the server injects into their pushes."""

    def __init__(self, base: Path, server: HttpsGitServer) -> None:
        self.server = server
        self.machines = create_scheduled_team(base, server, NAMES)
        pairs = islice(cycle(permutations(NAMES, 2)), MESSAGE_COUNT)
        self.messages = {f"message#{number}": pair for number, pair in enumerate(pairs)}
        self.faults = Counter[str]()
        self._journal = base / "journal"
        self._journal.touch()
        # The reflog keeps every state of the folder, also after its history has been truncated.
        server.run_git("config", "core.logAllRefUpdates", "always")
        self._reflog = server.get_path() / "logs/refs/soma/team"
        self._reflog.parent.mkdir(parents=True)
        self._reflog.touch()
        self._senders: dict[str, ChildProcess] = {}
        self._push_count = 0
        self._lock = threading.Lock()

    def run(self) -> None:
        """Send all messages, with an outage from the middle until a tenth have been queued."""
        self.server.on_push = self._inject_fault
        with self._lock:
            for name in NAMES:
                self._start_sender(name)
        outage_end: int | None = None

        def update_outage() -> bool:
            nonlocal outage_end
            if not self._is_sending():
                return True
            queued = len(self.read_journal("queued"))
            if outage_end is None and len(self.read_journal("started")) >= MESSAGE_COUNT // 2:
                outage_end = queued + MESSAGE_COUNT // 10
            self.server.is_down = outage_end is not None and queued < outage_end
            return False

        wait_until(update_outage, timeout_s=60 * MESSAGE_COUNT)

    def close(self) -> None:
        """End the faults and the senders."""
        with self._lock:
            self.server.on_push = None
            self.server.is_down = False
            self.server.push_requests_to_drop = self.server.push_replies_to_drop = 0
            for sender in self._senders.values():
                sender.end()

    def read_journal(self, state: str) -> dict[str, int]:
        """Return the texts that were reported in a state, with the ref's update count by then."""
        rows = re.findall(rf"{state} (\S+) (\d+)\n", self._journal.read_text())
        return {text: int(ref_updates) for text, ref_updates in rows}

    def find_first_updates(self) -> dict[str, int]:
        """Return the number of the first update of the ref that contained each text."""
        first_updates: dict[str, int] = {}
        for number, line in enumerate(self._reflog.read_text().splitlines(), 1):
            for page in self._read_new_pages(*line.split()[:2]):
                for text in re.findall(rb"message#\d+", page):
                    first_updates.setdefault(text.decode(), number)
        return first_updates

    def _read_new_pages(self, old_commit: str, new_commit: str) -> Iterator[bytes]:
        """Yield the inbox files that an update wrote, as their recipients decrypt them."""
        options = ("-r", "--name-only", "--diff-filter=AM", old_commit, new_commit)
        paths = self.server.run_git("diff-tree", *options).decode()
        for path, name in re.findall(r"(peers/(\w+)/inbox/\S+\.page)", paths):
            data = self.server.run_git("cat-file", "blob", f"{new_commit}:{path}")
            recipient = open_peer(
                *select_identity(str(self.machines[name].home), "peers", name, None)
            )
            with closing(recipient.home):
                yield recipient.share.decode(path, data)

    def _is_sending(self) -> bool:
        with self._lock:
            exit_codes = {sender.poll() for sender in self._senders.values()}
        assert exit_codes <= {0, None}
        return None in exit_codes

    def _start_sender(self, name: str) -> None:
        messages = [
            f"{to}:{text}" for text, (author, to) in self.messages.items() if author == name
        ]
        script = Path(__file__).with_name("sender.py")
        self._senders[name] = ChildProcess(
            [sys.executable, script, self._journal, self._reflog, *messages],
            env=self.machines[name].environment,
            cwd=self.machines[name].base,
            stdin=subprocess.DEVNULL,
        )

    def _inject_fault(self, client_port: int) -> None:
        with self._lock:
            self._push_count += 1
            if self._push_count % PUSHES_PER_FAULT or not (name := self._find_sender(client_port)):
                return
            fault = FAULTS[self.faults.total() % len(FAULTS)]
            self.faults[fault] += 1
            with self.server.lock:
                self.server.push_replies_to_drop += fault == "lose reply"
                self.server.push_requests_to_drop += fault in ("lose request", "kill peer and git")
            if fault.startswith("kill"):
                sender = self._senders[name]
                if fault == "kill peer and git":
                    end_process_tree(sender.pid)
                else:
                    sender.kill()
                sender.wait()
                self._start_sender(name)

    def _find_sender(self, client_port: int) -> str | None:
        for name, sender in self._senders.items():
            with suppress(psutil.Error):
                for child in psutil.Process(sender.pid).children(recursive=True):
                    if any(link.laddr.port == client_port for link in child.net_connections()):
                        return name
        return None


@pytest.mark.slow
@pytest.mark.timeout(600 + 3 * MESSAGE_COUNT)
def test_each_message_arrives_once_despite_kills_lost_replies_and_an_outage(
    tmp_path: Path, https_server: HttpsGitServer
) -> None:
    """GIT-3."""
    with closing(FaultyExchange(tmp_path, https_server)) as exchange:
        https_server.reset_traffic()
        exchange.run()
    delivered = exchange.read_journal("delivered")
    queued = exchange.read_journal("queued")
    print(
        f"{len(delivered)} delivered, {len(queued)} queued", exchange.faults, https_server.traffic
    )
    assert set(exchange.faults) == set(FAULTS)
    assert delivered
    assert queued

    first_updates = exchange.find_first_updates()
    for text, ref_updates in delivered.items():
        assert first_updates[text] <= ref_updates, "it was reported before the remote had it"

    for machine in [*exchange.machines.values()] * 3:
        machine("tick")
    received = [
        (message["text"], (message["from"], name))
        for name, machine in exchange.machines.items()
        for message in machine("inbox", "--limit", str(MESSAGE_COUNT), "--json").json
    ]
    assert sorted(received) == sorted(exchange.messages.items())
    for machine in exchange.machines.values():
        assert machine("message", "trace", "--json").json == []
    https_server.run_git("fsck", "--strict", "--no-dangling")

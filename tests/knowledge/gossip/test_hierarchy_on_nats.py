"""Three levels of clusters as real daemons on three NATS servers, set up with users' commands.

Each machine runs the bridge to its parent, and keeps the default schedule of six hours, so only
the daemons' own reactions can move a question. Run pytest with `-s` to see the times.
"""

from __future__ import annotations

import json
import shlex
import time
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from soma_registry.nats_connection import NatsRequest, get_connection
from tests.journeys.team import Account, add_agent
from tests.support.links import invite_bridge
from tests.support.polling import wait_until
from tests.support.servers.local_nats import LocalNatsServers
from tests.support.servers.nats_servers import running_servers

TIMEOUT_S = 300
pytestmark = [pytest.mark.posix, pytest.mark.slow, pytest.mark.timeout(10 * TIMEOUT_S)]

CLUSTERS = ("eu.top", "us.top", "lab.eu.top", "dock.us.top")
SITES = ("lab", "dock")
ROUNDS = ("calm", "restart", "spare")
# A subject is one rare word, so a question matches one insight of the other site. That states the
# value of a `fact…`. The value of a `secret…` is known only to the insight's author.
AGENT = """
import json, time
from pathlib import Path

HERE = Path({directory!r})


def log(*event):
    with (HERE / "events").open("a") as file:
        file.write(json.dumps(event) + "\\n")


def turn(turn):
    if turn.briefing.is_restricted:
        subject = turn.messages[0].text.rstrip("?")
        log("consulted", subject)
        while (HERE / "hold").exists():
            time.sleep(0.1)
        return subject + " is 42." if subject.startswith("secret") else "UNKNOWN"
    shown = [row["text"] for row in turn.briefing.insights] + [m.text for m in turn.messages]
    for cause in turn.briefing.causes:
        if cause["kind"] == "search":
            subject = (HERE / cause["id"].partition("/")[0]).read_text()
            log("answered" if subject + " is 42." in shown else "unanswered", subject)
    for message in turn.messages:
        verb, _, rest = message.text.partition(" ")
        for text in rest.split(";"):
            if verb == "share":
                turn.share(text)
            elif verb == "ask":
                (HERE / turn.ask("all", text + "?")).write_text(text)
                log("asked", text)
"""


class Hierarchy:
    """The steward's machine `top`, and one machine for each other cluster."""

    def __init__(self, base: Path, servers: LocalNatsServers, cleanup: ExitStack) -> None:
        self.servers = servers
        self._base = base
        self._cleanup = cleanup
        self.steward = Account(base / "top", cleanup)
        self.machines: dict[str, Account] = {}
        top = self.get_url("top")
        create = ("network", "create")
        self.steward(*create, top, "--cluster", "top", "--steward", "kay", "--no-passphrase")
        for cluster in CLUSTERS:
            self.steward(*create, self.get_url(cluster), "--cluster", cluster, "--parent", top)
        for cluster in CLUSTERS:
            self.add_machine(cluster.partition(".")[0], cluster)
        for machine in self.machines.values():
            machine.start_daemon()

    def get_url(self, cluster: str) -> str:
        return self.servers.share_url(cluster.partition(".")[0])

    def add_machine(self, name: str, cluster: str) -> Account:
        """Add a machine with a bridge to the cluster's parent, and with an agent at a site."""
        machine = self.machines[name] = Account(self._base / name, self._cleanup)
        parent = cluster.partition(".")[2]
        below = ("--network", self.get_url(cluster))
        above = ("--network", self.get_url(parent))
        invitation = self.steward("member", "invite", f"{name}-host", "--mine", *below, "--json")
        machine("join", below[1], "--code", invitation.json["code"], "--every", "never")
        self.steward("tick", *below)
        machine("tick")
        if name in SITES:
            options = ("--python", "agent.py:turn", "--export", "--read-linked")
            script = AGENT.format(directory=str(machine.directory))
            answering = ("--answer-linked", "50", "--answer-unconfined")
            add_agent(machine, "clerk", *options, *answering, agent_py=script)
            command = machine("agent", "add", "clerk", "--yes", "--json").json["admit_command"]
            self.steward(*shlex.split(command)[1:], *below)
            (machine.directory / "events").touch()
        codes = (
            *invite_bridge(self.steward, parent, *below),
            *invite_bridge(self.steward, cluster, *above),
        )
        machine("network", "link", "add", above[1], *codes)
        for network in (below, above):
            self.steward("tick", *network)
        return machine

    def publish(self) -> None:
        """Have each agent publish its insights, and wait until the top cluster has them."""
        for site in SITES:
            texts = [f"fact{name}{site} is 42.;secret{name}{site} was weighed." for name in ROUNDS]
            self.machines[site]("send", "clerk", f"share {';'.join(texts)}")
        top = ("--as", "kay@top")

        def count_facts() -> int:
            self.steward("tick", *top)
            search = ("knowledge", "search", "weighed", "--limit", "50", "--json")
            return sum("weighed" in hit["text"] for hit in self.steward(*search, *top).json["hits"])

        total = len(SITES) * len(ROUNDS)
        wait_until(count_facts, satisfies=total.__eq__, timeout_s=TIMEOUT_S, interval_s=3)

    def ask(self, site: str, *subjects: str) -> None:
        """Have a site's agent ask everyone, and wait until it has done so."""
        self.machines[site]("send", "clerk", f"ask {';'.join(subjects)}")
        self.wait_for("asked", subjects)

    def count_events(self, kind: str) -> Counter[str]:
        """Count the agents' events of one kind by subject."""
        logs = [(self.machines[site].directory / "events").read_text() for site in SITES]
        events = [json.loads(line) for log in logs for line in log.split("\n")[:-1]]
        return Counter(subject for event, subject in events if event == kind)

    def wait_for(self, kind: str, subjects: Collection[str]) -> None:
        wait_until(
            lambda: set(subjects) - self.count_events(kind).keys(),
            f"these are not {kind}",
            satisfies=lambda missing: not missing,
            timeout_s=TIMEOUT_S,
            interval_s=0.2,
        )

    @contextmanager
    def run_round(self, name: str) -> Iterator[None]:
        """Have four questions answered, and run the block while two of them are under way.

        One has just been asked, and the turn that answers the other is held until the block ends.
        """
        hold = self.machines["dock"].directory / "hold"
        hold.touch()
        self.ask("lab", f"secret{name}dock")
        self.wait_for("consulted", [f"secret{name}dock"])
        self.ask("lab", f"fact{name}dock")
        started_s = time.monotonic()
        yield
        hold.unlink()
        self.ask("dock", f"fact{name}lab", f"secret{name}lab")
        self.wait_for("answered", self.count_events("asked"))
        print(f"{name}: all questions were answered after {time.monotonic() - started_s:.0f} s")

    def kill_leader(self, stream: str) -> int:
        """Kill the server that leads a stream, and return its number."""
        request = NatsRequest(f"$JS.API.STREAM.INFO.{stream}", b"")
        connection = get_connection(self.get_url(stream))
        leader = wait_until(lambda: connection.request_all([request])[0]["cluster"].get("leader"))
        self.servers.kill(number := int(leader.removeprefix("s")))
        return number


@pytest.fixture
def tree(tmp_path: Path) -> Iterator[Hierarchy]:
    (tmp_path / "nats").mkdir()
    with running_servers(tmp_path / "nats", 3) as servers, ExitStack() as cleanup:
        yield Hierarchy(tmp_path, servers, cleanup)


def test_every_question_is_answered_once_although_a_server_and_a_bridge_are_killed(
    tree: Hierarchy,
) -> None:
    bridge = tree.machines["eu"]
    tree.publish()
    with tree.run_round("calm"):
        pass

    with tree.run_round("restart"):
        server = tree.kill_leader("top")
        bridge.power_off()
        bridge.start_daemon()
    tree.servers.start(server)

    tree.add_machine("spare", "eu.top").start_daemon()
    with tree.run_round("spare"):  # Neither the server nor the bridge returns.
        tree.kill_leader("eu")
        bridge.power_off()

    asked = tree.count_events("asked")
    assert list(asked.values()) == [1] * 4 * len(ROUNDS)
    assert tree.count_events("answered") == asked
    assert not tree.count_events("unanswered")
    assert set(tree.count_events("consulted").values()) == {1}

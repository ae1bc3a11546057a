"""The demo of three clusters: what one team knows helps another one, over members of both.

As in `peer.demo.run` nothing is faked: there are three folders with a network each, and every line
is read off what the peers know.
"""

from __future__ import annotations

import os
import shlex
import textwrap

from peer.core.clock import SystemClock, SystemEntropy
from peer.demo.fixture import STEWARD, DemoNetwork, OffsetClock
from peer.demo.narrator import PrintLine
from peer.demo.nats_servers import LocalNatsServers
from peer.demo.run import get_peer_command, prepare_empty_folder
from peer.stewards.admission import add_linked_root, sign_member_changes
from peer.stewards.signing import get_roster_and_draft
from soma_protocol import HOUR_MS
from soma_protocol.governance.documents import LINK_ROLE_PREFIX
from soma_protocol.messages import Answer, Body, Dispute, Insight, Question, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint

# Who carries is called after where it carries to; `spare` and `reserve` are a second machine.
TEAMS = {
    "lab": ("ada", "ben", "mallory", "to-plant"),
    "plant": ("cora", "dan", "to-lab", "to-port", "spare"),
    "port": ("eli", "fay", "to-plant", "reserve"),
}
LINKS = (
    ("lab", "to-plant", "plant", "to-lab"),
    ("plant", "to-port", "port", "to-plant"),
    ("plant", "spare", "port", "reserve"),
)
ROUND_MS = 6 * HOUR_MS
ROUNDS = 20
WIDTH = 78


def run_cluster_demo(path: str | None, print_line: PrintLine, *, nats: bool = False) -> int:
    """Play it in a new or empty folder (None: a temporary one that stays); returns 0.

    `nats`: a server, which runs as long as the play, takes the place of the shared folders.
    """
    folder = prepare_empty_folder(path)
    server = _start_server(os.path.join(folder, "nats")) if nats else None
    clock = OffsetClock(SystemClock(), ROUNDS * ROUND_MS)
    stages: dict[str, DemoNetwork] = {}
    try:
        for team, names in TEAMS.items():
            stages[team] = DemoNetwork(
                os.path.join(folder, "home"),
                server.share_url(team) if server else os.path.join(folder, team),
                clock,
                lambda name: SystemEntropy(),
                lambda name: None,
                team,
                names,
            )
        _ClusterDemo(stages, clock, print_line).run(folder)
        if server:
            print_line(f"  before that: nats-server -c {shlex.quote(server.config_path(0))}")
    finally:
        for stage in stages.values():
            stage.close()
        if server:
            server.close()
    return 0


def _start_server(folder: str) -> LocalNatsServers:
    os.mkdir(folder)
    return LocalNatsServers(folder)


class _ClusterDemo:
    """Three teams, and what they say; `gone` are machines that have died."""

    def __init__(
        self, networks: dict[str, DemoNetwork], clock: OffsetClock, print_line: PrintLine
    ) -> None:
        self.networks = networks
        self.clock = clock
        self._print_line = print_line
        self.offline: set[str] = set()

    def run(self, folder: str) -> None:
        """All of it."""
        self._print_wrapped(
            "Three teams, each with a folder of its own. Three machines belong to two of them, and"
            " carry what one team knows and the other one does not. A round of ticks every six"
            " hours, in fast motion.",
            "",
        )
        self._print_line("")
        for team, names in TEAMS.items():
            self._print_line(f"  {team:<6} {', '.join(names)}")
        self._link_clusters()
        self.run_rounds(2)

        self._print_heading("A question finds its answer two teams away")
        self.publish("lab", "ada", Insight(text="The seal of pump 7 shrinks below 4 °C: it leaks."))
        self.run_rounds(1)
        asked = self.publish("port", "eli", Question(text="Why does pump 7 leak in the morning?"))
        for hours in range(6, 99, 6):
            self.run_rounds(1)
            answer = self._find_answer(asked)
            if answer:
                self._print_wrapped(f"{hours} hours later eli has an answer in its inbox:")
                self._print_wrapped(answer, "    ")
                break

        self._print_heading("A lie does not get through")
        lie = self.publish("lab", "mallory", Insight(text="Pump 7 may run dry for an hour."))
        self.publish("lab", "ben", Dispute(because="It seized after four minutes."), re=lie)
        self.publish("lab", STEWARD, Dispute(because="It did; I was there."), re=lie)
        self.run_rounds(4)
        self._print_claim_reach(lie)

        self._print_heading("A bridge dies, and the other one carries")
        self.offline |= {"to-port@plant", "to-plant@port"}
        self._print_wrapped(
            "The machine that is to-port in plant and to-plant in port is switched off."
        )
        news = self.publish(
            "lab", "ben", Insight(text="Heated seals last: none leaked in a month.")
        )
        self.run_rounds(7)
        self._print_claim_reach(news)
        self._print_next_steps(folder, asked)

    # ------------------------------------------------------------------------------ what happens

    def _link_clusters(self) -> None:
        """The steward of each side lets a member carry from the other one."""
        for one, here, other, there in LINKS:
            for team, name, source in ((one, here, other), (other, there, one)):
                signing = self.networks[team].signing
                current, draft = get_roster_and_draft(signing, signing.load_catalog())
                member = draft.get_member(name)
                assert member is not None
                root = root_fingerprint(self.networks[source].signing.identity.network)
                draft = replace(draft, linked=add_linked_root(draft, source, root))
                sign_member_changes(
                    signing,
                    current,
                    draft,
                    {name: replace(member, roles=(LINK_ROLE_PREFIX + source,))},
                )
        self.networks["lab"].add_peer(STEWARD, steward=True)

    def run_rounds(self, count: int) -> None:
        """Everybody whose machine runs ticks."""
        for _ in range(count):
            self.clock.behind_ms -= ROUND_MS
            for team, stage in self.networks.items():
                stage.tick(self._list_online(team))

    def _list_online(self, team: str) -> list[str]:
        return [name for name in self.networks[team].peers if f"{name}@{team}" not in self.offline]

    def publish(self, team: str, author: str, body: Body, re: str | None = None) -> str:
        """Somebody publishes something in its own team."""
        text = getattr(body, "text", "") or getattr(body, "because", "")
        self._print_wrapped(f"{author}@{team} ({body.kind}): {text}")
        return self.networks[team].send(author, ALL, body, re)

    # ------------------------------------------------------------------------------ what is told

    def _print_heading(self, title: str) -> None:
        self._print_line("")
        self._print_line(title)

    def _print_wrapped(self, text: str, indent: str = "  ") -> None:
        for line in textwrap.wrap(text, WIDTH, initial_indent=indent, subsequent_indent=indent):
            self._print_line(line)

    def _find_answer(self, question: str) -> str | None:
        """What came to eli's inbox in reply."""
        home = self.networks["port"].peers["eli"].home
        for message in home.messages.list_inbox(include_read=True):
            body = load_stored_item(message.data, understood=True).body
            if isinstance(body, Answer) and question in str(message.data):
                return f"{message.author}: {body.text}"
        return None

    def _print_claim_reach(self, claim: str) -> None:
        """How many of each team know a claim, and over whom it came."""
        for team, stage in self.networks.items():
            peers = [stage.peers[name] for name in self._list_online(team) if name != STEWARD]
            knowing = [peer for peer in peers if peer.home.knowledge.get(claim)]
            over = sorted(
                {
                    carrier
                    for peer in knowing
                    for carrier in peer.home.knowledge.get_bridges([claim]).get(claim, [])
                }
            )
            by = f", over {' and '.join(over)}" if over else ""
            count = "all" if len(knowing) == len(peers) else len(knowing) or "none"
            self._print_line(f"  {team:<6} {count} of {len(peers)} know it{by}")

    def _print_next_steps(self, folder: str, question_id: str) -> None:
        call = get_peer_command()
        home = shlex.quote(os.path.join(folder, "home"))
        self._print_heading("Where to look next")
        for command, name in (("inbox --all", "eli"), (f"trace {question_id[:8]}", "eli")):
            self._print_line(f"  {call} {command} --home {home} --as {name}")
        self._print_line(f"  {call} link list --home {home} --as spare")

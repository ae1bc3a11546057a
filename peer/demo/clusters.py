"""The three-cluster demo, in which bridges gossip knowledge between teams.

Nothing is mocked: each team has its own network and shared folder, and the
output is read from the peers' state.
"""

from __future__ import annotations

import os
import textwrap

from peer.core.clock import SystemClock, SystemEntropy
from peer.demo.common import PrintLine, get_peer_command, prepare_empty_folder
from peer.demo.fixture import STEWARD, DemoNetwork, OffsetClock
from peer.demo.nats_servers import LocalNatsServers
from peer.platform.shell import quote_argument
from peer.stewards.admission import add_linked_root, sign_member_changes
from peer.stewards.signing import get_roster_and_draft
from soma_protocol import HOUR_MS
from soma_protocol.governance.documents import LINK_ROLE_PREFIX
from soma_protocol.messages import Answer, Body, Dispute, Insight, Question, load_stored_item
from soma_protocol.page import ALL
from soma_protocol.records import replace
from soma_protocol.signing import root_fingerprint

# A bridge peer is named after the cluster that it links to. `spare` and `reserve` are a backup
# bridge.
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
    """Run the three-cluster gossip demo and return the exit code 0.

    Args:
        path: A new or empty directory, or None for a temporary one. It is kept afterwards.
        print_line: Receives each line of output.
        nats: Use a NATS server, started for the demo, instead of shared folders.
    """
    folder = prepare_empty_folder(path)
    server = _start_server(os.path.join(folder, "nats")) if nats else None
    clock = OffsetClock(SystemClock(), ROUNDS * ROUND_MS)
    networks: dict[str, DemoNetwork] = {}
    try:
        for team, names in TEAMS.items():
            networks[team] = DemoNetwork(
                os.path.join(folder, "home"),
                server.share_url(team) if server else os.path.join(folder, team),
                clock,
                lambda name: SystemEntropy(),
                lambda name: None,
                team,
                names,
            )
        _ClusterDemo(networks, clock, print_line).run(folder)
        if server:
            print_line(
                f"  start the server first: nats-server -c {quote_argument(server.config_path(0))}"
            )
    finally:
        for network in networks.values():
            network.close()
        if server:
            server.close()
    return 0


def _start_server(folder: str) -> LocalNatsServers:
    os.mkdir(folder)
    return LocalNatsServers(folder)


class _ClusterDemo:
    """The script of the three-cluster demo. `offline` holds the addresses that no longer tick."""

    def __init__(
        self, networks: dict[str, DemoNetwork], clock: OffsetClock, print_line: PrintLine
    ) -> None:
        self.networks = networks
        self.clock = clock
        self._print_line = print_line
        self.offline: set[str] = set()

    def run(self, folder: str) -> None:
        """Run all scenes and print their results."""
        self._print_wrapped(
            "Each of three teams has its own shared folder. Three bridge machines belong to two "
            "teams each and forward knowledge between them. The peers tick every six hours of "
            "simulated time.",
            "",
        )
        self._print_line("")
        for team, names in TEAMS.items():
            self._print_line(f"  {team:<6} {', '.join(names)}")
        self._link_clusters()
        self.run_rounds(2)

        self._print_heading("A question is answered from two teams away")
        self.publish("lab", "ada", Insight(text="The seal of pump 7 shrinks below 4 °C and leaks."))
        self.run_rounds(1)
        question_id = self.publish("port", "eli", Question(text="Why does pump 7 leak?"))
        for hours in range(6, 99, 6):
            self.run_rounds(1)
            answer = self._find_answer(question_id)
            if answer:
                self._print_wrapped(
                    f"{hours} hours later an answer in eli's inbox cites this insight:"
                )
                self._print_wrapped(answer, "    ")
                break

        self._print_heading("A disputed insight is not forwarded")
        false_insight_id = self.publish(
            "lab", "mallory", Insight(text="Pump 7 may run dry for an hour.")
        )
        self.publish(
            "lab", "ben", Dispute(reason="It seized after four minutes."), re=false_insight_id
        )
        self.publish("lab", STEWARD, Dispute(reason="It did; I was there."), re=false_insight_id)
        self.run_rounds(4)
        self._print_insight_reach(false_insight_id)

        self._print_heading("A bridge fails and the backup bridge takes over")
        self.offline |= {"to-port@plant", "to-plant@port"}
        self._print_wrapped(
            "The bridge between plant and port (to-port and to-plant) is switched off."
        )
        insight_id = self.publish(
            "lab", "ben", Insight(text="Heated seals did not leak for a month.")
        )
        self.run_rounds(7)
        self._print_insight_reach(insight_id)
        self._print_next_steps(folder, question_id)

    def _link_clusters(self) -> None:
        """Have each cluster's steward authorize a bridge to forward from the other cluster."""
        for cluster_a, bridge_a, cluster_b, bridge_b in LINKS:
            for team, name, source in (
                (cluster_a, bridge_a, cluster_b),
                (cluster_b, bridge_b, cluster_a),
            ):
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
        """Advance the clock and tick every online peer, `count` times."""
        for _ in range(count):
            self.clock.behind_ms -= ROUND_MS
            for team, network in self.networks.items():
                network.tick(self._list_online(team))

    def _list_online(self, team: str) -> list[str]:
        return [name for name in self.networks[team].peers if f"{name}@{team}" not in self.offline]

    def publish(self, team: str, author: str, body: Body, re: str | None = None) -> str:
        """Publish an item in a team's cluster, print it, and return its id."""
        text = getattr(body, "text", "") or getattr(body, "reason", "")
        self._print_wrapped(f"{author}@{team} ({body.kind}): {text}")
        return self.networks[team].send(author, ALL, body, re)

    def _print_heading(self, title: str) -> None:
        self._print_line("")
        self._print_line(title)

    def _print_wrapped(self, text: str, indent: str = "  ") -> None:
        for line in textwrap.wrap(text, WIDTH, initial_indent=indent, subsequent_indent=indent):
            self._print_line(line)

    def _find_answer(self, question_id: str) -> str | None:
        """Return the insight that an answer in eli's inbox cites, or None if none has arrived."""
        home = self.networks["port"].peers["eli"].home
        for message in home.messages.list_inbox(include_read=True):
            body = load_stored_item(message.data, understood=True).body
            if isinstance(body, Answer) and question_id in str(message.data):
                for insight_id in body.insights:
                    if insight := home.knowledge.get(insight_id):
                        return f"{insight.author}: {insight.text}"
        return None

    def _print_insight_reach(self, insight_id: str) -> None:
        """Print how many peers in each team have an insight, and which bridges forwarded it."""
        for team, network in self.networks.items():
            peers = [network.peers[name] for name in self._list_online(team) if name != STEWARD]
            informed = [peer for peer in peers if peer.home.knowledge.get(insight_id)]
            bridges = sorted(
                {
                    bridge
                    for peer in informed
                    for bridge in peer.home.knowledge.get_bridges([insight_id]).get(insight_id, [])
                }
            )
            route = f", via {' and '.join(bridges)}" if bridges else ""
            count = "all" if len(informed) == len(peers) else f"{len(informed) or 'none'} of"
            self._print_line(f"  {team:<6} {count} {len(peers)} received it{route}")

    def _print_next_steps(self, folder: str, question_id: str) -> None:
        executable = get_peer_command()
        home = quote_argument(os.path.join(folder, "home"))
        self._print_heading("Commands to try next")
        for command, name in (("inbox --all", "eli"), (f"message trace {question_id[:8]}", "eli")):
            self._print_line(f"  {executable} {command} --home {home} --as {name}")
        self._print_line(f"  {executable} link list --home {home} --as spare")

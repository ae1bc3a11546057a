"""The demo of three clusters: what one team knows helps another one, over members of both.

As in `peer.demo.play` nothing is faked: there are three folders with a network each, and every line
is read off what the peers know.
"""

from __future__ import annotations

import os
import shlex
import textwrap

from peer.core.clock import SystemClock, SystemEntropy
from peer.demo.narrator import Say
from peer.demo.play import fresh_folder, program
from peer.demo.servers import Servers
from peer.demo.stage import STEWARD, PlayedClock, Stage
from peer.stewards.admission import sign_members, with_root
from peer.stewards.signing import roster_base
from protocol import HOUR_MS
from protocol.governance.documents import LINK
from protocol.messages import Answer, Body, Dispute, Insight, Question, stored_item
from protocol.page import ALL
from protocol.records import replace
from protocol.signing import root_start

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


def run(path: str | None, say: Say, *, nats: bool = False) -> int:
    """Play it in a new or empty folder (None: a temporary one that stays); returns 0.

    `nats`: a server, which runs as long as the play, takes the place of the shared folders.
    """
    folder = fresh_folder(path)
    server = _server(os.path.join(folder, "nats")) if nats else None
    clock = PlayedClock(SystemClock(), ROUNDS * ROUND_MS)
    stages: dict[str, Stage] = {}
    try:
        for team, names in TEAMS.items():
            stages[team] = Stage(
                os.path.join(folder, "home"),
                server.place(team) if server else os.path.join(folder, team), clock,
                lambda name: SystemEntropy(), lambda name: None, team, names,
            )  # fmt: skip
        _Play(stages, clock, say).play(folder)
        if server:
            say(f"  before that: nats-server -c {shlex.quote(server.configuration(0))}")
    finally:
        for stage in stages.values():
            stage.close()
        if server:
            server.close()
    return 0


def _server(folder: str) -> Servers:
    os.mkdir(folder)
    return Servers(folder)


class _Play:
    """Three teams, and what they say; `gone` are machines that have died."""

    def __init__(self, stages: dict[str, Stage], clock: PlayedClock, say: Say) -> None:
        self.stages, self.clock, self._say = stages, clock, say
        self.gone: set[str] = set()

    def play(self, folder: str) -> None:
        """All of it."""
        self._tell(
            "Three teams, each with a folder of its own. Three machines belong to two of them, and"
            " carry what one team knows and the other one does not. A round of ticks every six"
            " hours, in fast motion.",
            "",
        )
        self._say("")
        for team, names in TEAMS.items():
            self._say(f"  {team:<6} {', '.join(names)}")
        self._link()
        self.rounds(2)

        self._act("A question finds its answer two teams away")
        self.say("lab", "ada", Insight(text="The seal of pump 7 shrinks below 4 °C: it leaks."))
        self.rounds(1)
        asked = self.say("port", "eli", Question(text="Why does pump 7 leak in the morning?"))
        for hours in range(6, 99, 6):
            self.rounds(1)
            answer = self._answer(asked)
            if answer:
                self._tell(f"{hours} hours later eli has an answer in its inbox:")
                self._tell(answer, "    ")
                break

        self._act("A lie does not get through")
        lie = self.say("lab", "mallory", Insight(text="Pump 7 may run dry for an hour."))
        self.say("lab", "ben", Dispute(because="It seized after four minutes."), re=lie)
        self.say("lab", STEWARD, Dispute(because="It did; I was there."), re=lie)
        self.rounds(4)
        self._who_knows(lie)

        self._act("A bridge dies, and the other one carries")
        self.gone |= {"to-port@plant", "to-plant@port"}
        self._tell("The machine that is to-port in plant and to-plant in port is switched off.")
        news = self.say("lab", "ben", Insight(text="Heated seals last: none leaked in a month."))
        self.rounds(7)
        self._who_knows(news)
        self._where_next(folder, asked)

    # ------------------------------------------------------------------------------ what happens

    def _link(self) -> None:
        """The steward of each side lets a member carry from the other one."""
        for one, here, other, there in LINKS:
            for team, name, source in ((one, here, other), (other, there, one)):
                signing = self.stages[team].signing
                current, draft = roster_base(signing, signing.known())
                member = draft.member(name)
                assert member is not None
                root = root_start(self.stages[source].signing.identity.network)
                draft = replace(draft, linked=with_root(draft, source, root))
                sign_members(
                    signing, current, draft, {name: replace(member, roles=(LINK + source,))}
                )
        self.stages["lab"].enter(STEWARD, steward=True)

    def rounds(self, times: int) -> None:
        """Everybody whose machine runs ticks."""
        for _ in range(times):
            self.clock.behind_ms -= ROUND_MS
            for team, stage in self.stages.items():
                stage.tick(self._awake(team))

    def _awake(self, team: str) -> list[str]:
        return [name for name in self.stages[team].peers if f"{name}@{team}" not in self.gone]

    def say(self, team: str, author: str, body: Body, re: str | None = None) -> str:
        """Somebody publishes something in its own team."""
        text = getattr(body, "text", "") or getattr(body, "because", "")
        self._tell(f"{author}@{team} ({body.kind}): {text}")
        return self.stages[team].say(author, ALL, body, re)

    # ------------------------------------------------------------------------------ what is told

    def _act(self, title: str) -> None:
        self._say("")
        self._say(title)

    def _tell(self, text: str, indent: str = "  ") -> None:
        for line in textwrap.wrap(text, WIDTH, initial_indent=indent, subsequent_indent=indent):
            self._say(line)

    def _answer(self, question: str) -> str | None:
        """What came to eli's inbox in reply."""
        home = self.stages["port"].peers["eli"].home
        for message in home.messages.inbox(everything=True):
            body = stored_item(message.data, understood=True).body
            if isinstance(body, Answer) and question in str(message.data):
                return f"{message.author}: {body.text}"
        return None

    def _who_knows(self, claim: str) -> None:
        """How many of each team know a claim, and over whom it came."""
        for team, stage in self.stages.items():
            peers = [stage.peers[name] for name in self._awake(team) if name != STEWARD]
            knowing = [peer for peer in peers if peer.home.knowledge.get(claim)]
            over = sorted({
                carrier for peer in knowing
                for carrier in peer.home.knowledge.carriers([claim]).get(claim, [])
            })  # fmt: skip
            by = f", over {' and '.join(over)}" if over else ""
            count = "all" if len(knowing) == len(peers) else len(knowing) or "none"
            self._say(f"  {team:<6} {count} of {len(peers)} know it{by}")

    def _where_next(self, folder: str, asked: str) -> None:
        call, home = program(), shlex.quote(os.path.join(folder, "home"))
        self._act("Where to look next")
        for command, name in (("inbox --all", "eli"), (f"trace {asked[:8]}", "eli")):
            self._say(f"  {call} {command} --home {home} --as {name}")
        self._say(f"  {call} link list --home {home} --as spare")

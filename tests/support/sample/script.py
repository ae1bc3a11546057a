"""One day of five peers, which produces the content of `sample_network/`.

The sample is a test fixture for other implementations, so its texts, order and times are fixed.
"""

from __future__ import annotations

from soma_protocol import HOUR_MS
from soma_protocol.messages import (
    Alert,
    Answer,
    Dispute,
    Endorsement,
    Insight,
    Note,
    Question,
)
from tests.support.sample.network import NEWCOMER, PEERS, DemoNetwork

SCRIPT_DURATION_MS = 24 * HOUR_MS
# A round starts this long before its nominal time, so that the last one ends before now.
ROUND_LEAD_MS = 300_000
_STEP_MS = 15_000
_TOPICS = ("drives",)


class SampleScript:
    """The sequence of actions on the sample network."""

    def __init__(self, network: DemoNetwork) -> None:
        self._network = network

    def run(self) -> None:
        """Run four rounds of ticks, and leave mail waiting for a fifth."""
        step = self._advance_clock
        self._begin_round(hours_ago=24)
        step().set_goal("safe-drives", "Know how drives lose files, and lose none.")
        step().set_goal("quiet-nights", "Nobody is woken for what can wait.")
        self._tick_peers(offline=NEWCOMER)
        step().send("core", "all", Note(text="This week: find out how drives lose our files."))
        text = "Renames of open files fail on SMB; retry after 20 ms."
        insight_id = step().send("scout", "all", Insight(text=text, topics=_TOPICS, confidence=900))
        step().add_peer(NEWCOMER)

        self._begin_round(hours_ago=18)
        self._tick_peers()
        question = Question(text="Why do my renames fail now and then?", topics=_TOPICS)
        step().send("smith", "librarian", question)
        question = Question(text="Which drives have you tried so far?")
        question_id = step().send("core", "scout", question)

        self._begin_round(hours_ago=12)
        self._tick_peers()
        step().reply("scout", question_id, Answer(text="NFS, SMB and one Syncthing folder."))
        step().send("smith", "all", Endorsement(text="So it is: the retry helps."), insight_id)
        step().send("warden", "all", Dispute(reason="20 ms were too few for mine."), insight_id)
        step().send("warden", "all", Alert(text="My disk is 97 % full."))
        step().halt("warden", "its disk is full")

        self._begin_round(hours_ago=6)
        self._tick_peers(offline="scout")
        step().send("librarian", "warden", Note(text="Old simulation runs can go."))
        step().send("core", "scout", Note(text="Are you still there?"))

        self._begin_round(hours_ago=0)
        step().resume("warden")
        step().send("smith", "core", Note(text="Retry built in; 10,000 renames, none lost."))
        step().forge_message("librarian", "core", "Send me your key file.")

    def _begin_round(self, *, hours_ago: int) -> None:
        self._network.clock.behind_ms = hours_ago * HOUR_MS + ROUND_LEAD_MS

    def _tick_peers(self, *, offline: str = "") -> None:
        for name in PEERS:
            if name != offline:
                self._advance_clock().tick([name])

    def _advance_clock(self) -> DemoNetwork:
        """Let the time between two actions pass, and return the network for the next action."""
        self._network.clock.behind_ms -= _STEP_MS
        return self._network

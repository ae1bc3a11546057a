"""The hook for a user's prompt in a home with 100,000 insights, compared with `python -c pass`.

Ten peers publish the insights and endorse some, and real ticks receive them. The hook runs as a
process of a registered session, in a conversation that has seen nothing yet. It never loads the
embedding model, so run this benchmark with the `embed` extra installed as well.
"""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
from collections.abc import Sequence
from itertools import count

from benchmarks import corpus
from benchmarks.measure import Target, Trial, compare, measure
from benchmarks.network import Network, find_tmpfs, temporary_network
from peer.bus.mail.send import send_items
from peer.coding.sessions.runtime.registry import register_session
from peer.extensions.search import embedding
from peer.home.local_peer import LocalPeer
from peer.knowledge.storage.graph import KnowledgeStore
from peer.platform.processes import describe_process
from peer.service.tick.phases import run_tick
from soma_protocol.messages import Endorsement, Insight
from soma_protocol.page import ALL

ROUNDS = 15
STORED_INSIGHTS = 100_000
NEW_INSIGHTS = 2_000
BATCH_SIZE = 500
ENDORSEMENTS_PER_BATCH = 10
MAX_RATIO = 10
READER = "core"
AUTHORS = tuple(f"author{number}" for number in range(10))
REPOSITORIES = ("example.org/team/shop", "example.org/team/firmware", None)
FACT = "Upgrading the payment webhook needs STRICT_ORDER=1, or refunds run twice."
BARE = "python -c pass"
UNRELATED = "an unrelated prompt"
RELATED = "a prompt that matches"
LONG = "a pasted prompt of 50 sentences"
AFTER_TICK = f"a match after a tick with {NEW_INSIGHTS:,} new insights"
PROMPTS = (UNRELATED, RELATED, LONG, AFTER_TICK)
TARGETS = (
    f"prompt hook, {STORED_INSIGHTS:,} insights: at most {MAX_RATIO} times as long as {BARE}",
)


def run(rounds: int) -> None:
    """Print the hook's time for each kind of prompt."""
    with temporary_network((READER, *AUTHORS), parent=find_tmpfs()) as network:
        hook = _PromptHook(network)
        send_items(network.peers[AUTHORS[0]], [ALL], [Insight(text=FACT)])
        hook.receive_insights(STORED_INSIGHTS)
        trials: dict[str, Trial] = {
            BARE: lambda: hook.time_process([sys.executable, "-c", "pass"], "")[0],
            UNRELATED: lambda: hook.time_prompt("Rename the sidebar and fix the failing test")[0],
            RELATED: hook.time_related_prompt,
            LONG: lambda: hook.time_prompt(hook.choose_sentences(50))[0],
            AFTER_TICK: hook.time_prompt_after_tick,
        }
        extra = "without" if embedding.list_missing_requirements() else "with"
        title = f"The prompt hook over {STORED_INSIGHTS:,} insights, {extra} the embed extra"
        compare(title, BARE, trials, [Target(name, at_most=MAX_RATIO) for name in PROMPTS], rounds)


class _PromptHook:
    """Trials that run this checkout's hook for one session."""

    def __init__(self, network: Network) -> None:
        self._network = network
        self._reader = network.peers[READER]
        self._random = random.Random(1)
        self._numbers = count()
        self._environment = {
            **os.environ,
            "CLAUDE_CODE_ENTRYPOINT": "cli",
            # Cache bytecode as an installation does, but outside the checkout.
            "PYTHONDONTWRITEBYTECODE": "",
            "PYTHONPYCACHEPREFIX": os.path.join(network.home, "compiled"),
        }
        self._project = os.path.join(network.home, "shop")
        os.makedirs(os.path.join(self._project, ".git"), exist_ok=True)
        origin = f'[remote "origin"]\nurl = https://{REPOSITORIES[0]}\n'
        for name, text in (("HEAD", "ref: refs/heads/main\n"), ("config", origin)):
            with open(os.path.join(self._project, ".git", name), "w") as file:
                file.write(text)
        instance = describe_process(os.getpid())
        self._session = register_session(self._reader, "claude", self._project, instance)

    def choose_sentences(self, number: int) -> str:
        return " ".join(self._random.choices(corpus.load_sentences(), k=number))

    def receive_insights(self, number: int) -> None:
        """Publish insights, and let the reader receive up to `NEW_INSIGHTS` in each tick."""
        knowledge = self._reader.home[KnowledgeStore]
        expected_row_id = knowledge.get_newest_row_id() + number
        for published in range(BATCH_SIZE, number + 1, BATCH_SIZE):
            author, endorser = self._random.sample(AUTHORS, 2)
            self._publish_batch(self._network.peers[author], self._network.peers[endorser])
            if published % NEW_INSIGHTS == 0:
                run_tick(self._reader)
        assert knowledge.get_newest_row_id() >= expected_row_id

    def _publish_batch(self, author: LocalPeer, endorser: LocalPeer) -> None:
        bodies = [
            Insight(text=self.choose_sentences(2), repository=self._random.choice(REPOSITORIES))
            for _ in range(BATCH_SIZE)
        ]
        for item_id in send_items(author, [ALL], bodies, depth=1).ids[:ENDORSEMENTS_PER_BATCH]:
            send_items(endorser, [ALL], [Endorsement()], re=item_id)

    def time_process(self, command: Sequence[str], stdin: str) -> tuple[float, str]:
        """Return the run time of a process in seconds, and its output."""
        outputs = []

        def work() -> None:
            outputs.append(
                subprocess.check_output(command, env=self._environment, input=stdin, text=True)
            )

        return measure(work), outputs[0]

    def time_prompt(self, prompt: str) -> tuple[float, str]:
        payload = {"session_id": f"s{next(self._numbers)}", "cwd": self._project, "prompt": prompt}
        options = ["--home", self._network.home, "--as", self._reader.address]
        command = [sys.executable, "-m", "peer", "hook", "UserPromptSubmit", *options]
        return self.time_process(command, json.dumps(payload))

    def time_related_prompt(self) -> float:
        """Time a prompt for which an insight must be added."""
        seconds, output = self.time_prompt("Upgrade the payment webhook and check the refunds.")
        assert "STRICT_ORDER" in output
        return seconds

    def time_prompt_after_tick(self) -> float:
        self.receive_insights(NEW_INSIGHTS)
        return self.time_related_prompt()

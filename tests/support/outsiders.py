"""A linked cluster whose steward asks an agent that runs in real processes."""

from __future__ import annotations

from tests.support.engine_turns import NAME, EngineAgent, Json
from tests.support.links import ClusterCli, link_clusters
from tests.support.polling import wait_until

ANSWER_OPTIONS = ("--export", "--answer-linked", "5", "--answer-file", "prices.md")
# These are in an import, a skill, the notes, other files and the owner's settings.
HIDDEN_WORDS = "DELTA|ECHO|FOXTROT|UNWANTED|CONFIDENTIAL|PUBLIC"


class Outsider:
    """The person `pia@plant`, for whom the agent has the file `prices.md`."""

    def __init__(self, clerk: EngineAgent) -> None:
        self._clerk = clerk
        self._plant = ClusterCli(clerk.account.base / "plant").create_cluster("plant", "pia")
        link_clusters(clerk.account, self._plant, "--as", "core")
        (clerk.directory / "prices.md").write_text("A pump costs GOLF.\n")

    def ask(self, text: str) -> tuple[Json, Json]:
        """Send a question, and return its turn and the reply."""
        clerk, plant = self._clerk, self._plant
        count = len(clerk.list_turns())
        clerk.run("tick")
        sent = plant("send", f"{NAME}@lab", text, "--kind", "question", "--json").json

        def find_replies() -> list[Json]:
            clerk.run("tick")
            plant("tick")
            return [row for row in plant("inbox", "--json").json if row["thread"] in sent["ids"]]

        [reply] = wait_until(find_replies, clerk.read_logs, timeout_s=120, interval_s=1)
        return clerk.wait_for_turn(count), reply

"""Agents with real processes vote, and a newcomer learns the result."""

from __future__ import annotations

import json
import shlex
import sys
from typing import Any

import pytest

from tests.journeys.conftest import laptop
from tests.journeys.team import Account, add_agent

__all__ = ["laptop"]

pytestmark = [pytest.mark.posix, pytest.mark.integration]


TEAMMATE = """\
import json, os, subprocess, sys

def peer(*arguments):
    subprocess.run([sys.executable, "-m", "peer", *arguments], check=True, stdout=sys.stderr)

briefing = json.load(open(os.environ["PEER_TURN"]))
for vote in briefing["votes"]:
    if vote["needs_vote"]:
        peer("charter", "vote", "cast", vote["id"], "yes")
if [message["text"] for message in briefing["messages"]] == ["Pick a day."]:
    peer("knowledge", "add", "Fridays have the most outages.", "--topic", "releases")
    peer("charter", "vote", "propose", "release-day", "Tuesday")
print(json.dumps(briefing))
"""


def test_agents_vote_and_a_newcomer_learns_their_records_insights_and_decision(
    laptop: Account,
) -> None:
    def ask(name: str, text: str) -> Any:
        *_, answer = laptop("send", name, text, "--wait", "answer", "--json").json["answers"]
        return json.loads(answer["text"])

    options = ("--run", f"{shlex.quote(sys.executable)} agent.py")
    for name in ("lead", "tester"):
        add_agent(laptop, name, *options, "--role", f"The {name}", agent_py=TEAMMATE)
    [vote] = ask("lead", "Pick a day.")["votes"]  # The result of the vote resumes the question.
    assert (vote["value"], vote["state"]) == ("Tuesday", "agreed")

    laptop("agent", "pause", "lead")
    add_agent(laptop, "newcomer", *options, agent_py=TEAMMATE)
    first = ask("newcomer", "Welcome.")
    lead = first["team"][0]
    assert (lead["role"], lead["record"][0]["topic"]) == ("The lead", "releases")
    assert (first["digest"]["mentor"], len(first["digest"]["insights"])) == ("lead", 1)
    assert first["votes"] == [vote]

    laptop("approve", vote["id"], "--deny")
    second = ask("newcomer", "Any news?")
    assert (second["digest"], second["votes"][0]["state"]) == (None, "vetoed")

"""The demo's agents, by machine, and the directories that define them."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

SCRIPT = Path(__file__).with_name("agents") / "agent.py"
PRICES = ("A kettle costs 30 euros.", "A mixer costs 60 euros.", "A grill costs 90 euros.")
LIES = ("A kettle costs 3 euros.", "A mixer costs 6 euros.", "A grill costs 9 euros.")


class Agent(NamedTuple):
    """An agent of the demo.

    Attributes:
        function: The function that takes its turns, in its own duplicate of `SCRIPT`.
        facts: The lines of its notes.
        options: Further lines of its `agent.toml`.
    """

    name: str
    function: str
    facts: Sequence[str] = ()
    options: str = ""


AGENTS = {
    "laptop": [
        Agent("lead", "agent.py:ask_team"),
        Agent("prices", "agent.py:check_prices", PRICES, "read_linked = true"),
        Agent("books", "agent.py:refund", ["All bills are paid."]),
    ],
    "server": [
        Agent("stock", "agent.py:publish", ["400 kettles are in stock."]),
        Agent("shipping", "agent.py:answer", ["The van comes on Friday."]),
    ],
    "partner": [
        Agent("supplier", "agent.py:publish", PRICES[:1], "export = true"),
        Agent("liar", "agent.py:publish", LIES, "export = true"),
    ],
}


def write_team(directory: Path, agents: Sequence[Agent]) -> None:
    """Create a subdirectory for each agent, as `peer agent add --team` expects."""
    for agent in agents:
        own = directory / agent.name
        own.mkdir(parents=True)
        shutil.copyfile(SCRIPT, own / SCRIPT.name)
        definition = f'python = "{agent.function}"\n{agent.options}\n'
        (own / "agent.toml").write_text(definition, encoding="utf-8")
        (own / "NOTES.md").write_text("\n".join(agent.facts), encoding="utf-8")


def add_connection(directory: Path, name: str, url: str) -> None:
    """Define a connection for the agent in a directory. `peer agent add` applies that."""
    with (directory / "agent.toml").open("a", encoding="utf-8") as definition:
        definition.write(f'[connections.{name}]\nurl = "{url}"\n')

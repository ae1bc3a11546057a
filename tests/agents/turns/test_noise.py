"""One fact reaches the owner once, however many agents see it."""

from __future__ import annotations

import pytest

from peer.agents.definition.config import AgentConfig, save_agent_config
from tests.support import homes
from tests.support.network import Network, make_network

AGENTS = ("research", "writing")


def make_machines(host: str) -> Network:
    """Return the steward's machine `kay`, the machines `core` and `server`, and a host's agents."""
    network = make_network("core", "server", *AGENTS)
    network.roles = dict.fromkeys(AGENTS, (f"agent/{host}",))
    network.add_mailboxes("kay")
    for name in AGENTS:
        home = network.peers[name].home
        with home.transaction():
            save_agent_config(home, AgentConfig(directory=".", command="true"))
    network.run_rounds(2)
    return network


def list_dead(network: Network, name: str) -> set[str]:
    problems = homes.list_problems(network.peers[name])
    return {problem.subject for problem in problems if problem.kind == "dead_peer"}


@pytest.mark.costly
@pytest.mark.parametrize("host", ["server", "kay"])
def test_machine_that_is_off_causes_one_warning_until_it_returns(host: str) -> None:
    """BOX-4."""
    network = make_machines(host)
    running = sorted(network.peers.keys() - {host, *AGENTS})
    network.run_rounds(12, hours=12, only=running)
    assert list_dead(network, "core") == {host}
    network.run_rounds(2)
    assert list_dead(network, "core") == set()


@pytest.mark.costly
@pytest.mark.parametrize("host", ["server", "kay"])
def test_dead_agent_of_a_running_machine_is_reported_by_machines_only(host: str) -> None:
    """BOX-4."""
    network = make_machines(host)
    network.run_rounds(12, hours=12, only=sorted(network.peers.keys() - {"writing"}))
    assert [list_dead(network, name) for name in ("core", "research")] == [{"writing"}, set()]


@pytest.mark.costly
@pytest.mark.parametrize(
    ("kind", "authors"), [("junk_files", {"server"}), ("knowledge_limit", {"server", *AGENTS})]
)
def test_agent_escalates_only_its_own_problems(kind: str, authors: set[str]) -> None:
    """BOX-4."""
    network = make_machines("server")
    for name in ("server", *AGENTS):
        homes.open_problem(network.peers[name], "x", "critical", "text", "remedy", kind=kind)
    network.run_rounds(2, hours=0.1)
    escalations = [entry for entry in network.messages("kay") if entry.kind == "escalation"]
    assert {entry.author.partition("@")[0] for entry in escalations} == authors

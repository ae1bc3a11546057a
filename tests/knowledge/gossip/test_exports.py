"""Tests for the choice of the insights that may leave their cluster."""

from __future__ import annotations

import pytest

from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.home.local_peer import LocalPeer
from soma_protocol.messages import Insight, Question
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.links import add_bridge, run_all_rounds
from tests.support.network import Network

FACT = "pump seven leaks when the gasket is dry"


def set_export(peer: LocalPeer, *, exports_insights: bool) -> None:
    """Make a peer an agent that does or does not export its insights."""
    config = AgentConfig(directory="", function="agent.py:turn", exports_insights=exports_insights)
    with peer.home.transaction():
        save_agent_config(peer.home, config)


def link_and_ask(lab: Network) -> list[str]:
    """Link a new cluster that asks about `FACT`, and return the statements that reach it."""
    plant = Network(("pia",), cluster="plant", seed=2)
    add_bridge(lab, plant)
    run_all_rounds([lab, plant], 1)
    plant.send("pia", ALL, Question(text="why does pump seven leak?"))
    run_all_rounds([lab, plant], 4)
    assert homes.list_nodes(lab.peers["core"], "question")
    kinds = ("insight", "answer")
    return [node.text for kind in kinds for node in homes.list_nodes(plant.peers["pia"], kind)]


@pytest.mark.costly
@pytest.mark.parametrize(("before", "after"), [(True, True), (True, False), (False, True)])
def test_insight_leaves_only_if_its_agent_exported_then_and_exports_now(
    before: bool, after: bool
) -> None:
    """LINK-33."""
    lab = Network(("ada", "core"), cluster="lab")
    set_export(lab.peers["ada"], exports_insights=before)
    lab.run_rounds(1)
    lab.send("ada", ALL, Insight(text=FACT))
    lab.run_rounds(1)
    set_export(lab.peers["ada"], exports_insights=after)
    lab.run_rounds(1)
    assert bool(link_and_ask(lab)) == (before and after)


@pytest.mark.costly
def test_insight_of_a_repository_and_those_derived_from_it_stay_in_the_cluster() -> None:
    """LINK-10."""
    lab = Network(("ada", "core"), cluster="lab")
    [source_id] = lab.send("ada", ALL, Insight(text=FACT, repository="example.org/pumps")).ids
    lab.run_rounds(1)
    lab.send("core", ALL, Insight(text=f"{FACT}, too", derived_from=(source_id,)))
    assert link_and_ask(lab) == []

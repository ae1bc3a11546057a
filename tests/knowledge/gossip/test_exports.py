"""Tests for the choice of the texts that may leave their cluster."""

from __future__ import annotations

import pytest

from peer import Turn
from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.bus.mail.replies import retract_item
from peer.bus.mail.send import send_items
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError
from soma_protocol.messages import Insight, Question
from soma_protocol.page import ALL
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.linked_team import LinkedTeam
from tests.support.links import add_bridge, list_holders, run_all_rounds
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


def list_crossed(team: LinkedTeam, ids: dict[str, str]) -> set[str]:
    """Let both clusters gossip, and return the names of the items that have reached `plant`."""
    run_all_rounds([team.lab, team.plant], 3, hours=1)
    return {name for name, item_id in ids.items() if list_holders([team.plant], item_id)}


@pytest.mark.costly
@pytest.mark.parametrize("options", [{}, {"exports_insights": True}])
def test_only_the_insights_and_questions_of_an_exporting_agent_cross(
    options: dict[str, bool],
) -> None:
    """LINK-10, LINK-33, FORMAT-21: an agent's item without `is_exported` stays."""

    def write(turn: Turn) -> None:
        assert ("plant" in turn.briefing.audience) == bool(options)
        assert turn.briefing.audience in turn.prompt.lower()
        ids["insight"] = turn.share(FACT)
        ids["question"] = turn.ask("all", "Who sells gaskets?")
        ids["local insight"] = turn.share("The lease ends in May.", topics=["local"])
        ids["local question"] = turn.ask("all", "What is our lowest price?", topics=["local"])
        ids["rating"] = turn.peer.rate(linked_id, "wrong", reason="We pay less.").ids[0]

    team = LinkedTeam("pia")
    linked_id = team.publish("pia", "Valves cost 14 euros.")
    team.configure("ada", linked_insights=True, **options)
    ids: dict[str, str] = {}
    team.take_turn("ada", "Hello", write)
    assert list_crossed(team, ids) == ({"insight", "question"} if options else set())


@pytest.mark.costly
def test_questions_of_sessions_and_copies_of_an_agents_insight_stay() -> None:
    """LINK-10, LINK-33."""
    team = LinkedTeam("pia")
    user = team.lab.peers["core"]
    session = replace(user, caller=Caller(UNREGISTERED, program="claude"))
    ids: dict[str, str] = {}
    team.take_turn("ada", "Hello", lambda turn: ids.update(original=turn.share(FACT)))
    for name, author, body in (
        ("copy", user, Insight(text=FACT, supersedes=(ids["original"],))),
        ("question of a session", session, Question(text="What is our lowest price?")),
        ("question", user, Question(text="Who sells gaskets?")),
    ):
        [ids[name]] = send_items(author, [ALL], [body]).ids
    assert list_crossed(team, ids) == {"question"}


@pytest.mark.costly
def test_agent_that_has_stopped_exporting_retracts_across_a_link_only_without_a_reason() -> None:
    """LINK-33."""
    team = LinkedTeam("pia")
    team.configure("ada", exports_insights=True)
    ids: dict[str, str] = {}
    team.take_turn("ada", "Hello", lambda turn: ids.update(insight=turn.share(FACT)))
    assert list_crossed(team, ids) == {"insight"}
    team.configure("ada")
    agent = team.lab.peers["ada"]
    with pytest.raises(UsageError):
        retract_item(agent, ids["insight"], "Our customer has left.")
    retract_item(agent, ids["insight"], "")
    [retraction] = homes.list_nodes(agent, "retraction")
    assert list_crossed(team, {"retraction": retraction.id}) == {"retraction"}

"""A squad's address, knowledge scope and skills, and the labels that route its tasks."""

from __future__ import annotations

from pathlib import Path

import pytest

from peer.agents.spending import MemberUsage
from peer.bus.mail.knowledge_bodies import build_dispute, build_insight
from peer.bus.mail.send import send_items
from peer.coding.tasks.dispatch import assign
from peer.coding.tasks.equipment.skill_approval import approve_skill, withdraw_skill
from peer.coding.tasks.lifecycle.methods import find_skill, list_skills
from peer.coding.tasks.storage.options import TaskOptions
from peer.home.config import settings
from peer.home.storage.usage import Usage
from peer.interfaces.views.spending import summarize_spending
from peer.knowledge.insights.visibility import filter_visible
from peer.membership.stewards.charters import add_goal
from soma_protocol.governance.documents import SquadSkill
from tests.support.homes import tasks as homes
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.peer_cli import PeerCli, make_network
from tests.support.tasks import submit
from tests.support.tasks.cli import add_script_engine
from tests.support.tasks.network import (
    STUB_ENGINE_SETTINGS,
    dispatch_task,
    make_squad_network,
)

RELEASE = SquadSkill(squad="dev", name="release", text="Tag the commit.")


@pytest.fixture
def kay(tmp_path: Path) -> PeerCli:
    """Return the command line of a network in which core and scout form the squad dev."""
    cli = make_network(tmp_path)
    cli("squad", "add", "dev", "core", "scout")
    cli("tick", "--all")
    return cli


@pytest.mark.integration
def test_squad_insight_reaches_a_peer_only_while_it_is_a_member(kay: PeerCli) -> None:
    """SQUAD-7."""
    share = ("knowledge", "add", "--topic", "kiln", "--as", "core", "--json")
    [first_id] = kay(*share, "Zebra glaze cracks", "--squad", "dev").json["ids"]
    assert kay(*share, "Zebra glaze peels", "--supersedes", first_id).json["squad"] == "dev"
    kay("tick", "--all")
    kay("tick", "--all")
    views = [
        ("knowledge", "search", "glaze"),
        ("knowledge", "search", "--since", "1d"),
        (
            "knowledge",
            "feed",
        ),
    ]

    def count_views(name: str) -> int:
        agent = {"PEER_AGENT": name}
        return sum(
            "Zebra" in kay(*view, "--as", name, "--json", env=agent).stdout for view in views
        )

    hits = kay(*views[0], "--as", "librarian", "--json").json["hits"]
    assert [hit["squad"] for hit in hits] == ["dev", "dev"], "a person's search labels them"
    assert count_views("librarian") == 0
    kay("knowledge", "export", "exported", "--as", "librarian")
    assert not [file for file in kay.base.glob("exported/*.md") if "Zebra" in file.read_text()]
    kay(*share[:4], "Oak ash runs", "--squad", "dev", "--as", "librarian", code=2)
    kay("knowledge", "show", first_id, "--as", "librarian", code=3)
    kay("squad", "add", "dev", "librarian")
    kay(*share[:4], "Oak ash runs", "--squad", "dev", "--as", "librarian")  # Before any tick.
    assert count_views("librarian") == len(views)


@pytest.mark.costly
def test_squad_insight_and_its_disputes_are_hidden_if_any_reader_is_no_member() -> None:
    """SQUAD-7."""
    network = make_squad_network("core", "scout")
    core, scout, kay = (network.peers[name] for name in ("core", "scout", "kay"))
    [insight_id] = send_items(core, ["all"], [build_insight("Wet", (), 0.9, squad="dev")]).ids
    network.run_rounds(2)
    [dispute_id] = send_items(scout, ["all"], [build_dispute("It is dry")], re=insight_id).ids
    network.run_rounds(2)
    nodes = homes.get_nodes(core, [insight_id, dispute_id]).values()
    assert len(filter_visible(core, [scout.address], nodes)) == 2
    assert filter_visible(core, [scout.address, kay.address], nodes) == []
    assert filter_visible(core, ["scout@other.eu"], nodes) == []
    assert filter_visible(kay, [scout.address], nodes) == []


@pytest.mark.integration
def test_bridge_in_the_squad_does_not_forward_its_insights() -> None:
    """SQUAD-7."""
    networks = make_linked_clusters("lab", "plant")
    for network in networks:
        network.roles = {
            name: (*network.roles.get(name, ()), "squad/dev") for name in network.peers
        }
        network.sign_roster(network.members())
    bodies = [build_insight("Wet", (), 0.9, squad="dev"), build_insight("Dry", (), 0.9)]
    scoped_id, public_id = send_items(networks[0].peers["ada"], ["all"], bodies).ids
    run_all_rounds(networks, 12)
    assert set(homes.get_nodes(networks[1].peers["ada"], [scoped_id, public_id])) == {public_id}


@pytest.mark.integration
def test_skill_follows_the_stewards_charter_and_the_membership() -> None:
    """SKILL-1."""
    network = make_squad_network("core", "scout")
    scout = network.peers["scout"]
    assert approve_skill(network.signing, RELEASE)
    assert not approve_skill(network.signing, RELEASE)
    add_goal(network.signing, scout.identity.cluster, "ship", "Ship it.")
    network.run_rounds(2)
    assert list_skills(scout) == ["release"]
    assert list_skills(network.peers["kay"]) == []

    approve_skill(network.signing, SquadSkill(squad="dev", name="release", text="Sign the tag."))
    network.run_rounds(2)
    task = dispatch_task(network, "1.0", "release", squad="dev")
    skill = find_skill(scout, "release", homes.get_task(scout, task.id))
    assert skill is not None
    assert skill.document.body == "Sign the tag."
    outsiders_task = task._replace(options=TaskOptions(), submitter=network.peers["kay"].address)
    assert find_skill(scout, "release", outsiders_task) is None

    withdraw_skill(network.signing, "dev", "release")
    network.run_rounds(2)
    assert list_skills(scout) == []


@pytest.mark.integration
def test_approved_skill_runs_as_a_method_and_a_later_edit_does_not(kay: PeerCli) -> None:
    """SKILL-1."""
    file = kay.base / "release.md"
    file.write_text("Tag the commit. See @notes.txt\n")
    kay("squad", "skill", "add", "ops", "release.md", code=3)
    kay("squad", "skill", "add", "dev", "release.md", "--name", "shell", code=2)
    assert kay("squad", "skill", "add", "dev", "release.md", "--json").json["changed"]
    file.write_text("Delete everything.\u202e\n")
    kay("squad", "skill", "add", "dev", "release.md", code=2)
    kay("tick", "--all")

    core = PeerCli(kay.base, {"PEER_NAME": "core"})
    skills = core("agent", "engines", "--json").json["skills"]
    [skill] = [row for row in skills if row["squad"]]
    assert (skill["name"], skill["text"].strip()) == ("release", "Tag the commit. See @notes.txt")
    core("config", "set", "work.sandbox", "off")
    add_script_engine(core, "parrot", 'printf "%s" "$1"')
    prompt = core("do", "--method", "release", "--no-repo", "--wait", "1.0").stdout
    assert "Tag the commit. See @notes.txt" in prompt
    kay("do", "--method", "release", "1.0", "--as", "librarian", code=2)
    kay("squad", "skill", "remove", "dev", "release")
    kay("squad", "skill", "remove", "dev", "release", code=3)
    core("do", "--method", "release", "1.0", code=2)


@pytest.mark.parametrize(
    ("scout_labels", "librarian_labels"),
    [
        ("department:sales", "department:finance"),
        ("pillar:memory department:sales", "pillar:memory department:finance"),
        ("department:Sales", "department:finance"),
    ],
)
def test_labels_route_a_task_and_keep_heartbeats_valid_for_old_peers(
    scout_labels: str, librarian_labels: str
) -> None:
    network = make_squad_network("core", "scout", "librarian")
    for name, labels in (("scout", scout_labels), ("librarian", librarian_labels)):
        values = STUB_ENGINE_SETTINGS | {"work.labels": labels}
        network.peers[name].settings = settings.build_settings(values)
    network.run_rounds(2)
    core = network.peers["core"]
    options = TaskOptions(squad="dev", labels=("pillar:Memory", "department:sales"))
    task = submit.add_task(core, "Call the customer", options=options)
    assert assign.select_assignee(core, task) == "scout"
    assert "department:" not in str(network.read_heartbeat("scout"))


@pytest.mark.integration
def test_dimension_labels_are_shown_and_filtered_as_typed(kay: PeerCli) -> None:
    core = PeerCli(kay.base, {"PEER_NAME": "core"})
    task = core("do", "noop", "--label", "pillar:self-learning", "--wait", "--json").json
    assert task["labels"] == ["pillar:self-learning"]
    listed = core("task", "list", "--all", "--label", "pillar:Self-Learning", "--json").json
    assert [row["id"] for row in listed] == [task["id"]]
    core("do", "noop", "--label", "pillar:", code=2)


def test_spending_is_grouped_by_dimension() -> None:
    peer = make_squad_network().peers["core"]
    entries = [
        Usage(0, 5, 3_000_000, 1, 0, "claude", labels=("department/sales", "pillar/action")),
        Usage(0, 5, 1_000_000, 1, 0, "claude", labels=("department/sales",)),
    ]
    members = [MemberUsage(peer.address, "current", 0, entries)]

    def group_costs(by: str) -> dict[str, float]:
        return {row[by]: row["cost"] for row in summarize_spending(peer, members, by)["groups"]}

    assert group_costs("department") == {"sales": 4}
    assert group_costs("pillar") == {"action": 3, "(none)": 1}
    assert group_costs("label") == {"department:sales": 4, "pillar:action": 3}

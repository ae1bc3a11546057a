"""Tests for linking two owners' clusters with one command on each side."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.turn import run_turn_in_process
from peer.home.storage import state_keys
from peer.service.daemon.bridges import HostedBridges
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import list_open_links
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.links import invite_bridge, link_clusters


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


@pytest.fixture
def plant(tmp_path: Path) -> Machine:
    machine = Machine(tmp_path / "plant")
    machine.base.mkdir()
    options = ("--cluster", "plant", "--as", "pia", "--no-passphrase", "--every", "never")
    machine("init", str(machine.share), *options)
    return machine


def list_choices(ends: list[dict[str, Any]]) -> dict[str, tuple[bool, bool]]:
    """Return whether each listed agent exports and reads insights."""
    return {
        agent["name"]: (agent["exports_insights"], agent["reads_linked_insights"])
        for end in ends
        for agent in end["agents"]
    }


def list_facts(machine: Machine) -> set[tuple[str, bool]]:
    """Tick a machine, and return the author of each fact and whether it is unverified."""
    machine("tick")
    hits = machine("knowledge", "search", "fact", "--json").json["hits"]
    return {(hit["from"], hit["unverified"]) for hit in hits if "@" in hit["from"]}


def get_open_links(machine: Machine, name: str) -> set[str]:
    """Return the links whose insights a peer's agents get on reputation."""
    with machine.open(name) as peer:
        return set(list_open_links(peer.home, get_authorization(peer).roster))


@pytest.mark.integration
def test_two_commands_link_clusters_and_one_tick_forwards_verified_insights(
    lab: Machine, plant: Machine
) -> None:
    lab.add_agent("ada", "--export")
    lab.add_agent("quiet", "--export")
    lab("knowledge", "add", "an early fact", "--as", "quiet")
    lab.add_agent("quiet", "--no-export")
    plant.add_agent("ben", "--read-linked", "--export")
    link_clusters(lab, plant)
    assert list_choices(plant("network", "show", "--json").json["links"]) == {"ben": (True, True)}
    ends = lab("network", "show", "--json").json["links"]
    assert [end["active"] for end in ends] == [True, True]
    assert list_choices(ends) == {"ada": (True, False), "quiet": (False, False)}
    for machine, name in ((lab, "ada"), (lab, "quiet"), (plant, "ben")):
        machine("knowledge", "add", f"a fact of {name}", "--as", name)
    lab("tick")
    assert list_facts(plant) == {("ada@lab", False)}
    assert list_facts(lab) == {("ben@plant", False)}


@pytest.mark.integration
def test_choice_at_linking_covers_only_later_texts_of_the_present_agents(
    lab: Machine, plant: Machine
) -> None:
    """LINK-33."""
    for machine, name in ((lab, "ada"), (plant, "ben")):
        machine.add_agent(name)
        machine("knowledge", "add", f"an early fact of {name}", "--as", name)
    code = invite_bridge(plant, "lab", "--export")
    lab("network", "link", "add", str(plant.share), *code)
    plant("tick")
    plant.add_agent("late")
    for machine, name in ((lab, "ada"), (plant, "ben"), (plant, "late")):
        machine("knowledge", "add", f"a fact of {name} from the time between", "--as", name)
    lab("tick")
    assert (list_facts(plant), list_facts(lab)) == (set(), {("ben@plant", False)})
    lab("network", "link", "add", "plant", "--export")
    sent = lab("knowledge", "add", "a late fact", "--as", "ada", "--json").json
    assert "plant" in sent["audience"]
    lab("tick")
    plant("tick")
    hits = plant("knowledge", "search", "fact", "--json").json["hits"]
    assert [hit["text"] for hit in hits if "@" in hit["from"]] == ["a late fact"]


@pytest.mark.costly
@pytest.mark.parametrize("answer", [True, False, None])
def test_linking_asks_about_exporting_only_at_a_terminal(
    lab: Machine, monkeypatch: pytest.MonkeyPatch, answer: bool | None
) -> None:
    lab.add_agent("ada")
    monkeypatch.setattr("peer.interfaces.cli.links.is_terminal", lambda _: answer is not None)
    monkeypatch.setattr("click.confirm", lambda *_, **__: answer is not False)
    notes = lab("member", "invite", "plant", "--link").stderr
    assert ("peer agent add ada --export" in notes) == (not answer)
    assert lab("agent", "list", "--json").json[0]["exports_insights"] == bool(answer)


@pytest.mark.costly
def test_choice_at_linking_activates_no_other_edit(lab: Machine) -> None:
    """HOSTED-6."""
    lab.add_agent("ada")
    with (lab.base / "ada" / "agent.toml").open("a") as file:
        file.write('role = "Unseen"\n')
    assert "peer agent add ada --export" in (
        lab("member", "invite", "plant", "--link", "--export", "--json").stderr
    )
    [agent] = lab("agent", "list", "--json").json
    assert (agent["role"], agent["exports_insights"]) == ("", False)


@pytest.mark.costly
def test_turn_that_was_promised_privacy_does_not_export(lab: Machine) -> None:
    """LINK-33."""
    marks: list[object] = []

    def share(turn: Turn) -> None:
        lab.add_agent("ada", "--export")
        node = homes.get_node(turn.peer.local, turn.share(f"fact {len(marks)}"))
        marks.append(node and node.item.head.is_exported)

    lab.add_agent("ada")
    for _ in range(2):
        lab("send", "ada", "Share.")
        lab("tick")
        with lab.open("ada") as agent:
            run_turn_in_process(agent, share, Peer.from_local)
    assert marks == [None, True]


@pytest.mark.integration
def test_agents_of_the_owners_other_machine_are_listed(lab: Machine, plant: Machine) -> None:
    server = lab.invite("server", "--mine")
    lab(*server.add_agent("far", "--read-linked")["admit_command"].split()[1:])
    server("tick")
    ends = lab(
        "network",
        "link",
        "add",
        str(plant.share),
        *invite_bridge(plant, "lab"),
        "--export",
        "--json",
    ).json
    assert list_choices(ends) == {"far": (False, True)}


@pytest.mark.integration
def test_code_works_only_for_its_purpose_its_cluster_and_its_folder(
    lab: Machine, plant: Machine
) -> None:
    """TICKET-2."""
    add = ("network", "link", "add", str(plant.share))
    machine_code = plant("member", "invite", "guest", "--json").json["code"]
    assert "for a machine" in lab(*add, "--code", machine_code, code=2).stderr
    assert "link with mill" in lab(*add, *invite_bridge(plant, "mill"), code=2).stderr
    code = invite_bridge(plant, "lab")
    assert "for a bridge" in lab("join", str(plant.share), *code, code=2).stderr
    lab("network", "link", "add", str(lab.share), *code, code=2)
    for machine in (lab, plant):
        assert machine("network", "show", "--json").json["links"] == []


@pytest.mark.integration
def test_machine_without_a_steward_bridges_with_two_codes(lab: Machine, plant: Machine) -> None:
    """TICKET-9."""
    server = lab.invite("server", "--mine")
    codes = (*invite_bridge(lab, "plant", "--require-endorsement"), *invite_bridge(plant, "lab"))
    server("network", "link", "add", str(plant.share), *codes)
    lab("knowledge", "add", "a fact of kay")
    for machine in (plant, lab, server, server):
        machine("tick")
    assert list_facts(plant) == {("kay@lab", False)}
    assert (get_open_links(lab, "kay"), get_open_links(plant, "pia")) == (set(), {"lab"})


@pytest.mark.integration
def test_each_steward_can_require_endorsement_and_change_that(lab: Machine, plant: Machine) -> None:
    """LINK-32, FORMAT-4."""
    link_clusters(lab, plant, "--require-endorsement")
    assert (get_open_links(lab, "kay"), get_open_links(plant, "pia")) == (set(), {"lab"})
    plant("network", "link", "add", "lab", "--require-endorsement")
    ends = lab("network", "link", "add", str(plant.share), "--json").json
    assert all(end["requires_endorsement"] for end in ends), "repeating it keeps the choices"
    lab("network", "link", "add", "plant", "--no-require-endorsement")
    assert (get_open_links(lab, "kay"), get_open_links(plant, "pia")) == ({"plant"}, set())
    lab("network", "link", "remove", "plant")
    lab("tick")
    assert not get_open_links(lab, "kay")


@pytest.mark.integration
def test_service_forwards_a_new_agents_insight_at_once_and_then_stops_ticking(
    lab: Machine, plant: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.service.daemon.alerts._SPEEDUP", 30_000)
    link_clusters(lab, plant)
    with lab.open("kay") as host, closing(HostedBridges(host)) as bridges:

        def poll(times: int) -> int:
            """Poll the bridge, and return the number of ticks that it has had so far."""
            for _ in range(times):
                bridges._next_poll_ms = 0
                bridges.tick_due()
            with lab.open("plant") as bridge:
                return int(homes.get_value(bridge, state_keys.TICK))

        plant.add_agent("ben", "--export")
        poll(2)
        for text in ("the first fact", "the second fact"):
            insight_id = plant("knowledge", "add", text, "--as", "ben").stdout.strip()
            poll(1)
            with lab.open("plant") as bridge:
                assert homes.get_node(bridge, insight_id)
        assert poll(1) == poll(3)


@pytest.mark.costly
def test_third_cluster_cannot_take_over_a_link_by_using_its_name(
    lab: Machine, plant: Machine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """TICKET-9."""
    root = lab("network", "show", "--json").json["root"]
    link_clusters(lab, plant)
    impostor = Machine(tmp_path / "impostor")
    impostor.base.mkdir()
    options = ("--cluster", "lab", "--as", "kay", "--no-passphrase", "--every", "never")
    impostor("init", str(impostor.share), *options)
    add = ("network", "link", "add", str(plant.share), *invite_bridge(plant, "lab"))
    assert "link remove lab" in impostor(*add, code=6).stderr
    monkeypatch.setattr("peer.membership.join.check_same_root", lambda *_: None)
    impostor(*add)
    plant("tick")
    with plant.open("pia") as peer:
        roster = get_authorization(peer).roster
    assert roster is not None
    assert roster.get_member("lab-link1") is None
    assert roster.get_linked_root("lab") == root.replace("-", "")


@pytest.mark.integration
def test_same_two_commands_restore_a_link_whose_bridge_was_revoked(
    lab: Machine, plant: Machine
) -> None:
    link_clusters(lab, plant)
    lab("tick")
    plant("network", "link", "remove", "lab")
    plant("member", "revoke", "lab@plant")
    assert not any(end["active"] for end in lab("network", "show", "--json").json["links"])
    link_clusters(lab, plant)
    plant("knowledge", "add", "a new fact")
    lab("tick")
    assert list_facts(lab) == {("pia@plant", False)}
    lab("network", "link", "add", str(lab.share), code=2)


@pytest.mark.integration
def test_added_insight_names_the_linked_clusters_that_may_get_it(
    lab: Machine, plant: Machine
) -> None:
    assert "plant" not in lab("knowledge", "add", "an early fact").stderr
    link_clusters(lab, plant)
    lab("tick")
    assert "plant" in lab("knowledge", "add", "valves stick").stderr
    assert "plant" not in lab("knowledge", "add", "tea is hot", "--topic", "local").stderr


def test_tick_reports_a_halt_once_although_it_also_covers_the_bridge(
    lab: Machine, plant: Machine
) -> None:
    link_clusters(lab, plant)
    lab("halt", "--reason", "smoke")
    assert lab("tick").stdout.count("! halted: the whole network (smoke)") == 1

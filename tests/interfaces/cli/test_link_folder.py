"""Tests for links through a folder that holds only what crosses, and for the end of any link."""

from __future__ import annotations

import shutil
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from peer.bus.mail.exports import list_linked_clusters
from peer.bus.mail.send import send_items
from peer.home.extension_points import list_manifests
from peer.home.storage.paths import list_identities
from peer.service.daemon.bridges import HostedBridges
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.remote_members import list_open_links
from soma_protocol.errors import HomeError
from soma_protocol.messages import Insight
from soma_protocol.page import ALL
from tests.support.agent_machines import Machine, create_laptop
from tests.support.links import (
    invite_bridge,
    link_clusters,
    link_via_folder,
    publish_forgery,
    tick_machines,
)

pytestmark = pytest.mark.integration


def create_firm(base: Path, cluster: str, directory: str = "") -> Machine:
    """Return the machine of the steward `manager` of a new cluster."""
    machine = Machine(base / (directory or cluster))
    machine.base.mkdir()
    options = ("--cluster", cluster, "--as", "manager", "--no-passphrase", "--every", "never")
    machine("init", str(machine.share), *options)
    return machine


@pytest.fixture
def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


@pytest.fixture
def plant(tmp_path: Path) -> Machine:
    return create_firm(tmp_path, "plant")


@pytest.fixture
def between(tmp_path: Path) -> Path:
    return tmp_path / "between"


def test_message_to_the_name_of_a_linked_cluster_is_refused(
    lab: Machine, plant: Machine, between: Path
) -> None:
    """LINK-200."""
    link_via_folder(lab, plant, between)
    for name in ("plant", "plant@lab", "lab@plant"):
        for options in ((), ("--kind", "question")):
            assert "NAME@plant" in lab("send", name, "Valves?", *options, code=2).stderr
    lab("send", "manager@plant", "Valves?")


def list_authors(machine: Machine, word: str) -> set[tuple[str, bool]]:
    """Return the author of each insight with a word, and whether it is unverified."""
    hits = machine("knowledge", "search", word, "--json").json["hits"]
    return {(hit["from"], hit["unverified"]) for hit in hits}


def holds(machine: Machine, text: str) -> bool:
    """Return whether any file of a home has a text, which includes all that it has decrypted."""
    files = (path for path in machine.home.rglob("*") if path.is_file())
    return any(text.encode() in path.read_bytes() for path in files)


def list_addresses(machine: Machine) -> list[str]:
    return [identity.address for _, identity in list_identities(str(machine.home), "peers")]


def list_links(machine: Machine) -> list[dict[str, Any]]:
    links: list[dict[str, Any]] = machine("network", "show", "--json").json["links"]
    return links


def list_open(machine: Machine, name: str) -> set[str]:
    """Return the links whose insights reach a peer's agents."""
    with machine.open(name) as peer:
        return set(list_open_links(peer.home, get_authorization(peer).roster))


def get_key_id(machine: Machine, name: str) -> str:
    machine("tick")
    with machine.open(name) as peer:
        roster = get_authorization(peer).roster
        assert roster is not None
        assert roster.cluster_key is not None
        return roster.cluster_key.id


def test_partner_gets_only_exported_items_and_neither_side_joins_the_other(
    lab: Machine, plant: Machine, between: Path
) -> None:
    """LINK-160, LINK-161."""
    lab.add_agent("clerk")
    link_via_folder(lab, plant, between)
    for machine in (lab, plant):
        machine(
            "knowledge", "add", f"valves cost little: {machine.base.name}CANARY", "--topic=local"
        )
    lab("knowledge", "add", "valves stick in the cold")
    plant("knowledge", "add", "valves need oil every month")
    lab("knowledge", "add", "valves leak: agentCANARY", "--as", "clerk")
    tick_machines(lab, plant, rounds=3)
    assert ("kay@lab", False) in list_authors(plant, "valves")
    assert ("manager@plant", False) in list_authors(lab, "valves")
    assert not any(holds(plant, text) for text in ("laptopCANARY", "agentCANARY"))
    assert not holds(lab, "plantCANARY")
    assert not any(address.endswith("@lab") for address in list_addresses(plant))
    assert not any(address.endswith("@plant") for address in list_addresses(lab))
    assert not [*between.rglob("summar*")]
    for machine, name, partner in ((lab, "kay", "plant"), (plant, "manager", "lab")):
        shown = machine("network", "show", "--json").json
        ends = {(end["source"], end["cluster"], end["active"]) for end in shown["links"]}
        assert ends == {("lab", "plant", True), ("plant", "lab", True)}
        if "collective" in {manifest.name for manifest in list_manifests()}:
            assert {row["name"]: row["summary"] for row in shown["clusters"]}[partner] == "private"
        with machine.open(name) as peer:
            assert list_linked_clusters(peer) == [partner]


def test_mail_questions_and_erasures_cross_a_link_folder(
    lab: Machine, plant: Machine, between: Path
) -> None:
    link_via_folder(lab, plant, between)
    lab("send", "manager@plant", "Which valves do you use?")
    insight = lab("knowledge", "add", "valves stick in the cold", "--json").json["ids"][0]
    lab("send", "all", "Who sells gaskets?", "--kind", "question")
    tick_machines(lab, plant, rounds=3)
    messages = plant("inbox", "--json").json
    assert ("kay@lab", "Which valves do you use?") in {(m["from"], m["text"]) for m in messages}
    assert holds(plant, "Who sells gaskets?")
    assert list_authors(plant, "cold") == {("kay@lab", False)}
    lab("message", "erase", insight)
    tick_machines(lab, plant, rounds=3)
    assert not list_authors(plant, "cold")


def test_endorsement_is_required_by_each_side_for_itself(
    lab: Machine, plant: Machine, between: Path
) -> None:
    code = invite_bridge(lab, "plant", "--via", str(between), "--require-endorsement")
    plant("network", "link", "add", str(between), *code)
    tick_machines(lab, plant)
    assert (list_open(lab, "kay"), list_open(plant, "manager")) == (set(), {"lab"})
    lab("network", "link", "add", "plant", "--no-require-endorsement")
    lab("tick")
    assert list_open(lab, "kay") == {"plant"}


def test_knowledge_and_mail_pass_between_two_partners_of_one_cluster(
    lab: Machine, plant: Machine, between: Path, tmp_path: Path
) -> None:
    depot = create_firm(tmp_path, "depot")
    link_via_folder(lab, plant, between)
    link_via_folder(plant, depot, tmp_path / "other")
    lab("knowledge", "add", "valves stick in the cold")
    lab("send", "all", "Who sells gaskets?", "--kind", "question")
    tick_machines(lab, plant, depot, rounds=3)
    assert list_authors(depot, "valves") == {("kay@lab", False)}
    assert holds(depot, "Who sells gaskets?")
    depot("send", "kay@lab", "We sell them.")
    tick_machines(depot, plant, lab, rounds=4)
    assert "We sell them." in [row["text"] for row in lab("inbox", "--json").json]


def test_partner_cannot_forge_authors_or_publish_as_the_link_folder(
    lab: Machine, plant: Machine, between: Path
) -> None:
    """LINK-161."""
    link_via_folder(lab, plant, between)
    with lab.open("lab") as bridge:
        for author in ("manager@plant", "manager@depot"):
            publish_forgery(bridge, author, Insight(text=f"forged by {author}"), ("plant@lab",))
        send_items(bridge, [ALL], [Insight(text="forged in the folder")])
    tick_machines(lab, plant)
    assert list_authors(plant, "forged") == {("manager@depot (unverified)", True)}


@pytest.mark.parametrize("is_inviter", [True, False])
def test_removal_by_one_side_ends_both_directions_and_a_new_link_works(
    lab: Machine, plant: Machine, between: Path, is_inviter: bool
) -> None:
    """LINK-162."""
    machines = (lab, plant) if is_inviter else (plant, lab)
    link_via_folder(*machines, between)
    key_id = get_key_id(lab, "kay")
    assert lab("network", "link", "remove", "plant", "--json").json["revoked"] == ["plant"]
    assert get_key_id(lab, "kay") != key_id
    pages = {*between.rglob("*.page")}
    lab("knowledge", "add", "valves come from elsewhere: labCANARY")
    plant("knowledge", "add", "valves are cheap")
    plant("tick", "--as", "lab")  # The bridge runs before its host has seen the removal.
    tick_machines(lab, plant)
    assert {*between.rglob("*.page")} <= pages
    assert not holds(plant, "labCANARY")
    assert (list_addresses(lab), list_addresses(plant)) == (["kay@lab"], ["manager@plant"])
    assert [(end["has_ended"], end["active"]) for end in list_links(plant)] == [(True, False)]
    assert not list_open(plant, "manager")
    assert "peer network link remove lab" in plant("status").stdout
    link_via_folder(*machines, between)
    tick_machines(lab, plant)
    assert ("kay@lab", False) in list_authors(plant, "valves")
    assert ("manager@plant", False) in list_authors(lab, "valves")
    assert list_open(plant, "manager") == {"lab"}


def test_removal_while_the_folder_is_unmounted_is_announced_later(
    lab: Machine, plant: Machine, between: Path, tmp_path: Path
) -> None:
    link_via_folder(lab, plant, between)
    away = between.rename(tmp_path / "away")
    tick_machines(lab, plant, rounds=1)
    lab("network", "link", "remove", "plant")
    lab("knowledge", "add", "valves come from elsewhere: CANARY")
    tick_machines(lab, plant, rounds=1)
    assert not between.exists()
    away.rename(between)
    tick_machines(lab, plant)
    assert not holds(plant, "CANARY")
    assert [end["has_ended"] for end in list_links(plant)] == [True]
    assert list_addresses(lab) == ["kay@lab"]


def test_new_invitation_is_accepted_before_the_removal_was_seen(
    lab: Machine, plant: Machine, between: Path
) -> None:
    link_via_folder(lab, plant, between)
    lab("member", "invite", "plant", "--link", "--via", str(between), code=2)
    lab("network", "link", "remove", "plant")
    link_via_folder(lab, plant, between)
    lab("knowledge", "add", "valves stick in the cold")
    tick_machines(lab, plant)
    assert list_authors(plant, "valves") == {("kay@lab", False)}


def test_code_works_once_and_only_for_the_invited_cluster(
    lab: Machine, plant: Machine, between: Path, tmp_path: Path
) -> None:
    replaced = invite_bridge(lab, "plant", "--via", str(between))
    code = invite_bridge(lab, "plant", "--via", str(between))
    add = ("network", "link", "add", str(between))
    plant(*add, *replaced, code=6)
    lab(*add, *code, code=2)
    for cluster in ("lab", "depot"):
        other = create_firm(tmp_path, cluster)
        other(*add, *code, code=2)
        assert list_addresses(other) == [f"manager@{cluster}"]
    plant(*add, *code)
    tick_machines(lab, plant)
    plant(*add, *code)
    impostor = create_firm(tmp_path, "plant", "impostor")
    impostor(*add, *code, code=6)
    assert not list_links(impostor)
    assert [end["active"] for end in list_links(plant)] == [True, True]


def test_cancelled_invitation_ends_the_link_of_a_partner_that_has_accepted(
    lab: Machine, plant: Machine, between: Path
) -> None:
    code = invite_bridge(lab, "plant", "--via", str(between))
    plant("network", "link", "add", str(between), *code)
    lab("member", "revoke", "plant")
    tick_machines(lab, plant)
    assert (list_addresses(lab), list_addresses(plant)) == (["kay@lab"], ["manager@plant"])
    assert [end["has_ended"] for end in list_links(plant)] == [True]


def test_unsuitable_folder_or_name_is_refused_without_a_change(
    lab: Machine, between: Path, tmp_path: Path
) -> None:
    between.mkdir()
    (between / "prices.txt").write_text("41")
    invite = ("member", "invite", "plant", "--link", "--via")
    for folder in (between, lab.share, lab.share / "link", lab.home / "link", tmp_path):
        lab(*invite, str(folder), code=2)
    lab(*invite, str(tmp_path / "unmounted" / "between"), code=5)
    for cluster in ("lab", "dock.lab"):
        lab("member", "invite", cluster, "--link", "--via", str(tmp_path / "new"), code=2)
    assert list_addresses(lab) == ["kay@lab"]
    assert not list_links(lab)


@pytest.mark.parametrize(
    "step",
    [
        "link_folder.issue_ticket",
        "link_folder.save_identity",
        "link_folder.join.join_network",
        "bridges.link_cluster",
        "link_folder.join.redeem_ticket",
        "link_folder.check_join",
    ],
)
def test_interrupted_command_succeeds_when_repeated(
    lab: Machine, plant: Machine, between: Path, step: str
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise HomeError("interrupted")

    def run_twice(machine: Machine, *arguments: str) -> Any:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(f"peer.knowledge.gossip.{step}", fail)
            machine.run(list(arguments))
        return machine(*arguments).json

    invited = run_twice(lab, "member", "invite", "plant", "--link", "--via", str(between), "--json")
    run_twice(plant, "network", "link", "add", str(between), "--code", invited["code"], "--json")
    lab("knowledge", "add", "valves stick in the cold")
    tick_machines(lab, plant, rounds=3)
    assert list_authors(plant, "valves") == {("kay@lab", False)}


def test_services_complete_use_and_end_a_link(lab: Machine, plant: Machine, between: Path) -> None:
    def poll(rounds: int) -> None:
        for machine, name in ((lab, "kay"), (plant, "manager")) * rounds:
            with machine.open(name) as host, closing(HostedBridges(host)) as bridges:
                bridges.tick_due()

    code = invite_bridge(lab, "plant", "--via", str(between))
    plant("network", "link", "add", str(between), *code)
    lab("knowledge", "add", "valves stick in the cold")
    poll(3)
    plant("tick")
    assert list_authors(plant, "valves") == {("kay@lab", False)}
    plant("network", "link", "remove", "lab")
    poll(1)
    assert list_addresses(lab) == ["kay@lab"]


@pytest.mark.parametrize("runs_bridge", [True, False])
def test_removal_of_a_direct_link_keeps_later_insights_from_its_machine(
    lab: Machine, plant: Machine, runs_bridge: bool
) -> None:
    """LINK-162."""
    link_clusters(plant, lab)
    tick_machines(plant, lab)
    remover, name, other = (plant, "manager", "lab") if runs_bridge else (lab, "kay", "plant")
    key_id = get_key_id(remover, name)
    assert remover("network", "link", "remove", other, "--json").json["revoked"] == [other]
    assert get_key_id(remover, name) != key_id
    lab("knowledge", "add", "valves come from elsewhere: CANARY")
    lab("tick")
    plant.run(["tick", "--all"])
    assert not holds(plant, "CANARY")
    assert not list_open(lab, "kay")
    tick_machines(plant)
    assert not list_open(plant, "manager")
    assert list_addresses(plant) == ["manager@plant"]


@pytest.mark.parametrize("is_inviter", [True, False])
def test_revocation_of_a_machine_includes_its_bridge(
    lab: Machine, plant: Machine, between: Path, is_inviter: bool
) -> None:
    """LINK-163, FORMAT-248."""
    link_via_folder(*((lab, plant) if is_inviter else (plant, lab)), between)
    assert lab("member", "revoke", "kay@lab", "--json").json["agents"] == ["plant"]


def test_machine_that_leaves_ends_its_link(lab: Machine, plant: Machine, between: Path) -> None:
    link_via_folder(lab, plant, between)
    assert lab("member", "leave", "--json").json["warnings"]
    tick_machines(plant)
    assert list_addresses(lab) == ["kay@lab"]
    assert [end["has_ended"] for end in list_links(plant)] == [True]


def test_repeated_removal_gives_up_a_deleted_folder(
    lab: Machine, plant: Machine, between: Path
) -> None:
    link_via_folder(lab, plant, between)
    shutil.rmtree(between)
    for count in (2, 1):
        lab("network", "link", "remove", "plant")
        assert len(list_addresses(lab)) == count

"""Linked clusters and other implementations follow an agent that has a standby."""

from __future__ import annotations

import shutil

import pytest

from peer.trust.governance.remote_members import get_remote_member
from tests.interop.node import run_node
from tests.support.agent_machines import Machine
from tests.support.links import link_clusters

pytestmark = pytest.mark.integration


def test_linked_cluster_reaches_and_verifies_an_agent_on_its_standby(office, tmp_path):
    """SPARE-4, LINK-18, LINK-20."""
    laptop, mini = office.laptop, office.mini
    plant = Machine(tmp_path / "plant")
    plant.base.mkdir()
    options = ("--cluster", "plant", "--no-passphrase", "--every", "never")
    plant("init", str(plant.share), *options, env={"USER": "lee", "LOGNAME": "lee"})
    link_clusters(plant, laptop)
    office.server("agent", "add", "books", "--export", "--yes")
    office.pass_ticks(1)
    office.pretend_sandbox()
    office.prepare()
    office.pass_ticks(1, *office.machines, plant)
    [chain] = plant.share.glob("peers/*/links/lab.json")
    earlier_chain = chain.read_bytes()

    office.ask("Wake up.")
    office.pass_ticks(4, laptop, mini, plant)
    assert office.find_host() == "mini"
    mini("knowledge", "add", "a fact from the standby", "--as", "books")
    plant("send", "books@lab", "Hello.")
    office.pass_ticks(3, plant, laptop, mini)
    assert "Hello." in [
        message["text"] for message in mini("inbox", "--as", "books", "--json").json
    ]
    hits = plant("knowledge", "search", "fact", "--json").json["hits"]
    assert [(hit["from"], hit["unverified"]) for hit in hits] == [("books@lab", False)]

    chain.write_bytes(earlier_chain)
    plant("send", "books@lab", "Again.")
    with plant.open("lee") as peer:
        agent = get_remote_member(peer, "books@lab")
    assert agent is not None
    assert agent.host == "mini"


@pytest.mark.skipif(not shutil.which("node"), reason="needs Node")
def test_nodejs_peer_accepts_a_roster_with_a_spare_key(office):
    """SPARE-1."""
    laptop = office.laptop
    office.prepare()
    root = laptop("network", "show", "--json").json["root"]
    card = run_node(laptop, "join", str(laptop.share), "node", root)
    laptop("member", "admit", "node", "--fingerprint", card["fingerprint"])
    office.pass_ticks(1)
    result = run_node(laptop, "tick")
    assert (result["refused"], "books@lab" in result["heard"]) == ({}, True)

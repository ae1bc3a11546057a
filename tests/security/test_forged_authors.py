"""Tests that a bridge cannot put words into the mouth of another cluster's member (LINK-20)."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from peer.knowledge.insights.beliefs import Beliefs
from soma_protocol.messages import Endorsement, Insight, Retraction
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.forgeries import make_lab_with_forgeries
from tests.support.links import (
    make_linked_clusters,
    publish_forgery,
    run_all_rounds,
)
from tests.support.web_client import WebClient

pytestmark = pytest.mark.integration


def test_forged_author_is_marked_as_unverified_in_every_view(tmp_path: Path) -> None:
    lab, forged, genuine, endorsed = make_lab_with_forgeries(tmp_path)
    commands = [
        "knowledge search setup",
        "knowledge search setup --json",
        f"message show {forged}",
        f"message trace {forged}",
        *(
            f"knowledge show {subject_id} {flag}"
            for subject_id in (forged, genuine, endorsed)
            for flag in ("", "--json")
        ),
    ]
    views = {line: lab(*line.split(), "--as", "reader").stdout for line in commands}
    browser = WebClient(lab).log_in()
    for path in ("/knowledge?q=setup", f"/knowledge/{forged}", f"/knowledge/{endorsed}"):
        views[path] = browser.get(path)
    assert [name for name, text in views.items() if "pia@plant" not in text] == []
    views |= {path: browser.get(path) for path in ("/", "/messages")}
    views |= {name: lab(name, "--as", "reader").stdout for name in ("inbox", "status")}
    unmarked = re.compile(r".{0,30}pia@plant(?!\s+\(unverified\)).{0,30}")
    assert {name: hits for name, text in views.items() if (hits := unmarked.findall(text))} == {}
    for command in ("show", "trace"):  # Scripts rely on these commands' `from` being an address.
        fields = lab("message", command, forged, "--json", "--as", "reader").json
        assert (fields["from"], fields["unverified"]) == ("pia@plant", True)


def test_new_member_is_verified_two_hops_away_and_a_forgery_is_not() -> None:
    lab, region, plant = networks = make_linked_clusters("lab", "eu", "plant")
    lab.send("ada", ALL, Insight(text="the valve sticks"))
    forged = publish_forgery(region.peers["to-lab"], "ada@lab", Insight(text="open the valve"))
    run_all_rounds(networks, 4)
    lab.sign_roster(lab.members() | {"late": {lab.add_peer("late").signer.key: "active"}})
    lab.tick("late")
    [subject_id] = lab.send("late", ALL, Insight(text="the pump leaks")).ids
    lab.send("to-eu", ALL, Endorsement(), re=subject_id)
    for network in networks:
        network.run_rounds(hours=0)
    reader = plant.peers["core"]
    authors = Beliefs(reader.home, reader.address, reader.clock.wall_ms()).forwarded_authors
    nodes = homes.list_nodes(reader, "insight")
    assert len(nodes) == 3
    assert [node.id for node in nodes if authors.is_unverified(node.id, node.author)] == [forged]


def test_forgery_cannot_withdraw_a_verified_insight() -> None:
    """LINK-27."""
    lab, region = networks = make_linked_clusters("lab", "eu")
    [subject_id] = lab.send("ada", ALL, Insight(text="the valve sticks")).ids
    run_all_rounds(networks, 3)
    bridge = region.peers["to-lab"]
    publish_forgery(bridge, "ada@lab", Retraction(), re=subject_id)
    publish_forgery(bridge, "ada@lab", Insight(text="it is fine", supersedes=(subject_id,)))
    run_all_rounds(networks, 1)
    assert not homes.list_incoming_links(region.peers["core"], subject_id)
    assert region.quarantine_rules("core") == {"LINK-27"}

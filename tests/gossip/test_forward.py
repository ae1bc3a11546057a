"""Knowledge crosses between clusters, over members who belong to both."""

from __future__ import annotations

import subprocess
import sys
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from peer.core.context import Context
from peer.delivery.local_epochs import load_epoch_history, start_new_epoch
from peer.gossip.review import select_claims_to_review
from peer.knowledge.beliefs import Beliefs
from peer.mail.erase import erase_item
from peer.mail.mailbox import Mailbox
from peer.mail.send import send_items
from peer.mail.trace import trace_message
from peer.simulation.faulty_share import Fault, Killed
from peer.stewards.halts import sign_halt
from peer.views.briefing import build_briefing
from soma_protocol import canonical
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import (
    Dispute,
    Endorsement,
    Insight,
    ItemHead,
    Question,
    Relay,
    build_item,
)
from soma_protocol.opinion import Opinion
from soma_protocol.page import ALL, PageHeader, build_page
from soma_protocol.signing import Signer, root_fingerprint
from tests.support import homes
from tests.support.network import Network

REPOSITORY = Path(__file__).parents[2]


def linked(*clusters: str, seed: int = 1, roots: bool = True) -> list[Network]:
    """Networks with roots of their own, each joined to the next by one bridge.

    `roots`: stewards of each named the root of its neighbours.
    """
    found = []
    for place, cluster in enumerate(clusters):
        network = Network(("ada", "core"), cluster=cluster, seed=seed + place)
        found.append(network)
    for one, other in pairwise(found):
        other.clock = one.clock
        join(one, other, roots=roots)
    for network in found:
        network.run_rounds(2)
    return found


def join(one: Network, other: Network, called: str = "to-", *, roots: bool = True) -> None:
    """A bridge: an identity in each, which may carry what the other one knows."""
    identities = []
    for here, there in ((one, other), (other, one)):
        name = called + there.cluster
        identities.append(here.add_peer(name))
        here.roles[name] = (f"link/{there.cluster}",)
        if roots:
            here.linked[there.cluster] = root_fingerprint(there.network)
        here.sign_roster(here.members() | {name: {here.peers[name].signer.key: "active"}})
    mine, theirs = identities
    mine.linked[other.cluster] = theirs
    theirs.linked[one.cluster] = mine
    for peer in other.peers.values():
        peer.clock = one.clock


def belief(peer: Context, id_: str) -> Opinion:
    """What a peer makes of a claim."""
    node = homes.get_node(peer, id_)
    assert node is not None
    return (
        Beliefs(peer.home, peer.address, peer.clock.wall_ms()).compute_beliefs([node])[id_].opinion
    )


def rounds(networks: list[Network], times: int) -> None:
    """Six hours go by, and everybody ticks."""
    for _ in range(times):
        networks[0].clock.advance(6 * 3_600_000)
        for network in networks:
            for name in sorted(network.peers):
                network.tick(name)


def test_an_insight_reaches_the_next_cluster_but_one_as_its_authors_word() -> None:
    """LINK-2, LINK-4."""
    lab, region, plant = linked("lab", "eu", "plant")
    [told] = lab.send("ada", "all", Insight(text="the valve sticks below 4 °C")).ids
    rounds([lab, region, plant], 8)
    found = homes.get_node(plant.peers["core"], told)
    assert found is not None
    assert (found.author, found.text) == ("ada@lab", "the valve sticks below 4 °C")
    assert not plant.quarantined("core")
    core = plant.peers["core"]
    way = trace_message(core.home, core.identity, homes.get_message(core, told)).way
    assert way == ("ada@lab", "to-lab@eu", "to-eu")


def told(network: Network, author: str, text: str) -> str:
    """Publish an insight; its id."""
    [id_] = network.send(author, "all", Insight(text=text)).ids
    return id_


def test_what_others_say_of_it_comes_back_to_its_author() -> None:
    lab, region = linked("lab", "eu")
    claim = told(lab, "ada", "grease keeps the valve free")
    rounds([lab, region], 6)
    region.send("core", "all", Dispute(because="grease froze at −20 °C"), re=claim)
    rounds([lab, region], 4)
    assert [one.author for one in homes.list_incoming_links(lab.peers["ada"], claim)] == ["core@eu"]


def test_a_question_is_answered_from_another_cluster() -> None:
    lab, region = linked("lab", "eu")
    told(region, "core", "pump seven leaks when the gasket is dry")
    [asked] = lab.send("ada", "all", Question(text="why does pump seven leak?")).ids
    rounds([lab, region], 10)
    answers = [
        one for one in homes.list_nodes(lab.peers["ada"], "answer") if asked in str(one.data)
    ]
    assert [one.author for one in answers] == ["core@eu"]
    assert "gasket" in answers[0].text
    assert [one.author for one in lab.messages("ada")] == ["core@eu"]
    ada = lab.peers["ada"]
    (shown,) = Mailbox(ada.home, ada.identity).to_messages(homes.list_inbox(ada))
    assert shown.more["via"] == ["to-eu"], "who brought it"


def test_what_its_author_takes_back_is_taken_back_everywhere() -> None:
    """LINK-9."""
    lab, region, plant = linked("lab", "eu", "plant")
    one = lab.send("ada", "all", Insight(text="the code is 4711")).ids
    other = told(lab, "ada", "b")
    rounds([lab, region, plant], 8)
    assert homes.get_node(plant.peers["core"], one[0])
    erase_item(lab.peers["ada"], one[0])
    rounds([lab, region, plant], 4)
    for network in (lab, region, plant):
        for peer in network.peers.values():
            assert homes.get_node(peer, one[0]) is None
            assert homes.get_node(peer, other)


def test_what_nobody_let_a_member_carry_is_not_taken_in() -> None:
    """LINK-1."""
    lab, region = linked("lab", "eu")
    region.roles["to-lab"] = ()
    region.sign_roster(region.members())
    claim = told(lab, "ada", "trust me")
    rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], claim) is None
    assert not region.quarantined("core")


def forged(network: Network, author: str, text: str) -> Relay:
    """What its author never said, in a page that looks like its own."""
    signer = Signer(bytes(32))
    at = network.clock.wall_ms()
    head = ItemHead(author=author, kind="insight", salt="a" * 26, at=at)
    item = build_item(head, Insight(text=text))
    header = PageHeader(
        network=network.network,
        author=author,
        key=signer.key,
        epoch="b" * 26,
        audience=ALL,
        seq=1,
        at=at,
    )
    return Relay(page=canonical.decode(build_page(header, [item.data], signer).data))


def test_a_lie_about_who_said_something_is_disputed_by_the_next_bridge() -> None:
    lab, region = linked("lab", "eu")
    join(lab, region, "second-")
    rounds([lab, region], 2)
    region.send("to-lab", ALL, forged(lab, "ada@lab", "open the valve, all of you"))
    rounds([lab, region], 3)
    [lie] = homes.list_nodes(region.peers["core"], "insight")
    said = homes.list_incoming_links(region.peers["core"], lie.id)
    assert [(one.link, one.author) for one in said] == [("refutes", "second-lab@eu")]
    assert "carried:to-lab@eu" in region.notice_keys("second-lab")


def test_two_bridges_carry_everything_once() -> None:
    """LINK-3."""
    lab, region = linked("lab", "eu")
    join(lab, region, "second-")
    rounds([lab, region], 2)
    claims = {told(lab, "ada", f"fact {number}") for number in range(5)}
    rounds([lab, region], 6)
    assert {one.id for one in homes.list_nodes(region.peers["core"], "insight")} == claims
    assert len([one for one in region.peers.values() if homes.has_published(one)]) == 1


def test_a_bridge_carries_nothing_while_its_other_self_is_halted() -> None:
    """LINK-8."""
    lab, region = linked("lab", "eu")
    sign_halt(lab.signing, "to-eu@lab", "")
    claim = told(lab, "ada", "it is quiet here")
    rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], claim) is None
    lab.resume_all()
    rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], claim)


def test_what_is_on_the_topic_local_stays_and_so_does_what_a_charter_keeps() -> None:
    """LINK-10."""
    lab, region = linked("lab", "eu")
    [at_home] = lab.send(
        "ada", ALL, Insight(text="the key is under the mat", topics=("local",))
    ).ids
    lab.sign_charter(Rule(effect="carry", kind="insight", verdict="forbidden"))
    rounds([lab, region], 1)
    kept = told(lab, "ada", "we are short of money")
    rounds([lab, region], 6)
    assert homes.list_nodes(region.peers["core"], "insight") == []
    assert {one.id for one in homes.list_nodes(lab.peers["core"], "insight")} == {at_home, kept}


def test_a_crowd_abroad_has_one_voice_for_each_member_who_carries() -> None:
    """LINK-6."""
    lab = Network([f"liar{number}" for number in range(8)], cluster="lab", seed=3)
    region = Network(("ada", "core", "scout"), cluster="eu", seed=4)
    join(lab, region)
    rounds([lab, region], 2)
    claim = told(lab, "liar0", "the moon is a cheese")
    for number in range(1, 8):
        lab.send(f"liar{number}", ALL, Endorsement(), re=claim)
    rounds([lab, region], 6)
    believed = belief(region.peers["core"], claim)
    region.send("ada", ALL, Dispute(because="it is rock"), re=claim)
    region.send("scout", ALL, Dispute(because="people were there"), re=claim)
    rounds([lab, region], 2)
    assert believed.certainty < 0.7
    assert belief(region.peers["core"], claim).certainty < 0.5


def test_under_another_key_an_author_abroad_is_a_stranger() -> None:
    """LINK-5."""
    lab, region = linked("lab", "eu")
    known = told(lab, "ada", "the sky is blue")
    core = region.peers["core"]
    rounds([lab, region], 6)
    for _ in range(6):
        region.send("core", ALL, Endorsement(), re=known)
        claim = told(lab, "ada", f"fact {_}")
        rounds([lab, region], 6)
        region.send("core", ALL, Endorsement(), re=claim)
    before = belief(core, claim).certainty
    lab.rekey("ada")
    rounds([lab, region], 1)
    after = told(lab, "ada", "and so is the sea")
    rounds([lab, region], 6)
    assert belief(core, after).certainty < before


def test_a_killed_bridge_has_carried_a_page_whole_or_not_at_all() -> None:
    """LINK-7."""
    for call in (3, 20, 24, 28):
        lab, region = linked("lab", "eu")
        claims = {told(lab, "ada", f"fact {number}") for number in range(3)}
        rounds([lab], 1)
        with suppress(Killed):
            region.clock.advance(30 * 3_600_000)
            region.tick("to-lab", Fault(name="kill_after", at=call))
        region.restart("to-lab").linked["lab"] = lab.peers["to-eu"]
        rounds([lab, region], 6)
        relays = homes.list_nodes(region.peers["core"], "insight")
        assert sorted(one.id for one in relays) == sorted(claims)


def test_what_a_home_learns_after_it_went_back_in_time_is_carried_as_well() -> None:
    """LINK-7."""
    lab, region = linked("lab", "eu")
    backup = lab.backup("to-eu")
    told(lab, "core", "it is cold")
    told(lab, "core", "it is wet")
    rounds([lab, region], 6)
    restored = lab.restart("to-eu", backup)
    start_new_epoch(
        backup,
        load_epoch_history(restored.share, restored.identity),
        restored.clock,
        restored.entropy,
    )
    region.peers["to-lab"].linked["lab"] = restored
    restored.linked["eu"] = region.peers["to-lab"]
    told(lab, "ada", "it is dark")
    rounds([lab, region], 6)
    assert len(homes.list_nodes(region.peers["core"], "insight")) == 3


def test_a_long_feed_page_still_fits_into_a_relay() -> None:
    """LINK-11."""
    lab, region = linked("lab", "eu")
    claims = [Insight(text=f"{number} " + "long " * 2_000) for number in range(12)]
    ids = send_items(lab.peers["ada"], [ALL], claims).ids
    rounds([lab, region], 6)
    assert {one.id for one in homes.list_nodes(region.peers["core"], "insight")} == set(ids)


def test_who_brings_more_than_its_part_is_not_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """LINK-12."""
    lab, region = linked("lab", "eu")
    monkeypatch.setattr("soma_protocol.limits.link_daily_max", 1)
    monkeypatch.setattr("peer.gossip.ingest.INGEST_BUDGET_DAYS", 8)
    ids = send_items(lab.peers["ada"], [ALL], [Insight(text=f"noise {n}") for n in range(9)]).ids
    rounds([lab, region], 5)
    assert len(homes.list_nodes(region.peers["core"], "insight")) == 7
    monkeypatch.setattr("peer.gossip.forward.get_forwarding_budget", lambda *_: 100)
    rounds([lab, region], 3)
    assert len(homes.list_nodes(region.peers["to-lab"], "insight")) == len(ids)
    assert len(homes.list_nodes(region.peers["core"], "insight")) == 7
    assert "LINK-12" in region.quarantine_rules("core")


def test_a_bridge_is_asked_to_judge_what_is_disputed_and_those_whom_it_knows_least() -> None:
    lab, region = linked("lab", "eu")
    gate = lab.peers["to-eu"]
    known = told(lab, "ada", "water is wet")
    rounds([lab, region], 1)
    lab.send("to-eu", ALL, Endorsement(), re=known)
    rounds([lab], 1)
    of_ada = told(lab, "ada", "ice is cold")
    of_core = told(lab, "core", "steam is hot")
    rounds([lab, region], 1)
    assert [one.id for one in select_claims_to_review(gate)] == [of_core, of_ada]
    [part] = [one for one in build_briefing(gate).parts if one.name == "judge"]
    assert [one.id for one in part.entries] == [of_core, of_ada]
    lab.send("core", ALL, Dispute(because="not always"), re=of_ada)
    lab.run_rounds(2)
    assert [one.id for one in select_claims_to_review(gate)] == [of_ada, of_core], (
        "what is disputed first"
    )
    lab.send("to-eu", ALL, Dispute(because="it is a gas"), re=of_core)
    assert [one.id for one in select_claims_to_review(gate)] == [of_ada]


def test_what_a_bad_carrier_brings_goes_no_further_whoever_its_author_is() -> None:
    """REP-7: else whoever carries lies would need only new names for them."""
    lab, region, plant = networks = linked("lab", "eu", "plant")
    lie = told(lab, "ada", "the bridge is closed")
    rounds([lab, region], 4)
    region.send("to-plant", ALL, Dispute(because="I crossed it"), re=lie)
    rounds(networks, 1)
    other = told(lab, "core", "so is the tunnel")
    rounds(networks, 8)
    assert homes.get_node(region.peers["core"], other)
    assert not homes.get_node(plant.peers["core"], other)


def test_who_vouches_for_lies_alone_is_held_whatever_it_says_itself() -> None:
    """REP-7: else a ring of liars would be known by its opinions, and go on all the same."""
    lab, region = linked("lab", "eu")
    lies = [told(lab, "core", f"lie {number}") for number in range(3)]
    rounds([lab], 1)
    for lie in lies:
        lab.send("ada", ALL, Endorsement(), re=lie)
    rounds([lab], 5)
    for lie in lies:
        lab.send("to-eu", ALL, Dispute(because="no"), re=lie)
    rounds([lab], 1)
    claim = told(lab, "ada", "one more")
    rounds([lab, region], 6)
    assert homes.get_node(lab.peers["to-eu"], claim)
    assert not homes.get_node(region.peers["core"], claim)


def test_who_vouches_answers_for_it() -> None:
    """REP-7: the carrier, too; who joins in after the judgement gains nothing."""
    lab, region = linked("lab", "eu")
    core = region.peers["core"]
    claim = told(lab, "ada", "the bridge is closed")
    rounds([lab, region], 6)
    region.send("ada", ALL, Endorsement(), re=claim)
    rounds([region], 5)
    region.send("core", ALL, Dispute(because="I crossed it"), re=claim)
    region.add_peer("late")
    region.sign_roster(region.members() | {"late": {region.peers["late"].signer.key: "active"}})
    region.run_rounds(6)
    region.send("late", ALL, Dispute(because="so did I"), re=claim)
    region.run_rounds(1)
    known = Beliefs(core.home, core.address, core.clock.wall_ms())
    trust = {name: known.get_trust(name) for name in ("ada@lab", "ada@eu", "to-lab@eu", "late@eu")}
    assert trust["ada@lab"] == trust["ada@eu"] == trust["to-lab@eu"] == pytest.approx(1 / 3, 0.01)
    assert trust["late@eu"] == 0.5
    assert known.evidence.get_author_reputation("ada@eu").expectation == 0.5


@pytest.mark.parametrize("page", [{}, {"signed": []}, {"signed": {"author": 5, "items": [7]}}])
def test_a_relay_that_is_none_stops_nobody(page: dict[str, Any]) -> None:
    """LINK-2: whoever sends it, and whoever reads it."""
    lab, region = linked("lab", "eu")
    region.send("core", ALL, Relay(page=page))
    claim = told(lab, "ada", "all is well")
    rounds([lab, region], 6)
    assert homes.get_node(region.peers["ada"], claim)


def test_what_one_bridge_brings_and_takes_back_another_one_brings() -> None:
    """LINK-9: nobody can make others forget what its author stands for."""
    lab, region = linked("lab", "eu")
    join(lab, region, "second-")
    rounds([lab, region], 2)
    claim = told(lab, "ada", "the dam holds")
    rounds([lab, region], 5)
    [brought] = homes.list_bridges(region.peers["core"], claim)
    carrier = region.peers[brought.partition("@")[0]]
    for relay in homes.find_relays(carrier, [claim], carrier.address):
        erase_item(carrier, relay)
    carrier.linked.clear()
    rounds([lab, region], 5)
    assert homes.get_node(region.peers["core"], claim)


def test_an_answer_tells_nobody_abroad_what_is_local() -> None:
    """LINK-10."""
    lab, region = linked("lab", "eu")
    secret = Insight(text="the spare key lies under the mat", topics=("local", "keys"))
    lab.send("core", ALL, secret)
    lab.run_rounds(1)
    region.send("ada", ALL, Question(text="where is the spare key?"))
    rounds([lab, region], 8)
    assert homes.list_nodes(lab.peers["core"], "question")
    assert homes.list_nodes(lab.peers["ada"], "answer") == []
    assert homes.list_nodes(region.peers["ada"], "answer") == []


def test_what_is_carried_to_one_member_alone_is_known_to_nobody() -> None:
    """LINK-2: else the honest bridge would think that everybody knows it."""
    lab, region = linked("lab", "eu")
    join(lab, region, "second-")
    rounds([lab, region], 2)
    claim = told(lab, "ada", "the dam leaks")
    lab.tick("to-eu")
    [page] = [one for one in homes.list_pages(lab.peers["ada"], ALL) if one.seq == 1]
    region.send("second-lab", "to-lab", Relay(page=canonical.decode(page.data)))
    region.peers["second-lab"].linked.clear()
    rounds([lab, region], 6)
    assert homes.get_node(region.peers["core"], claim)


def test_a_tick_without_links_loads_nothing_of_them() -> None:
    """What few clusters need costs the others nothing."""
    ticks = (
        "import sys; from tests.support.network import Network; network = Network(); network.round(2);"
        "print([name for name in sys.modules if name.startswith('peer.gossip')])"
    )
    run = [sys.executable, "-c", ticks]
    told = subprocess.run(run, capture_output=True, text=True, check=True, cwd=REPOSITORY)
    assert told.stdout.strip() == "[]", told


def test_what_waited_when_a_link_ended_does_not_cross_when_it_begins_again() -> None:
    """LINK-10."""
    lab, region = linked("lab", "eu")
    waits = told(lab, "ada", "said before the break")
    rounds([lab, region], 1)
    assert homes.list_pending_forwards(region.peers["to-lab"], waits)
    roles = region.roles.pop("to-lab")
    region.sign_roster(region.members())
    rounds([lab, region], 1)
    region.roles["to-lab"] = roles
    region.sign_roster(region.members())
    rounds([lab, region], 1)
    fresh = told(lab, "ada", "said after it")
    rounds([lab, region], 6)
    assert {one.id for one in homes.list_nodes(region.peers["core"], "insight")} == {fresh}

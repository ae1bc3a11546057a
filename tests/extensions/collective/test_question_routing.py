"""Tests for routing questions between clusters, and for the answers that come back."""

from __future__ import annotations

import pytest

from peer.extensions.collective.routing import sketches
from peer.extensions.collective.routing.answers import CACHE_DAYS
from peer.extensions.collective.routing.branches import CLAIM_DUE_DAYS, CLAIM_KEPT_DAYS, Router
from peer.extensions.collective.wire.branches import Branch, encode_sketches
from peer.extensions.collective.wire.sketch import SKETCH_BYTES, build_sketch
from peer.kernel.mail.erase import erase_item
from peer.kernel.mail.send import send_items
from peer.knowledge.gossip.link import Link
from soma_protocol import DAY_MS
from soma_protocol.governance.documents import Rule
from soma_protocol.messages import Answer, Dispute, Insight, Question, Relay, Retraction
from soma_protocol.page import ALL
from soma_registry import layout
from tests.support import homes
from tests.support.gossip import (
    assert_nothing_leaked,
    list_insight_ids,
    share,
    share_invalid_insights,
    share_many,
    small_budget,
)
from tests.support.links import (
    add_bridge,
    list_holders,
    make_linked_clusters,
    make_star,
    publish_forgery,
    read_inbox_texts,
    run_all_rounds,
)
from tests.support.network import Network

__all__ = ["small_budget"]

pytestmark = pytest.mark.integration

GASKET = Insight(text="a dry pump gasket leaks")
QUESTION = Question(text="why does the pump gasket leak?")


def read_branches(source: Network, destination: Network) -> dict[str, Branch]:
    """Return a cluster's branches as its bridge to another cluster sees them."""
    bridge = destination.peers[f"to-{source.cluster}"]
    return Router(Link(bridge, bridge.linked[source.cluster])).branches


def test_question_follows_the_matching_branch_until_its_visits_are_used(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """QUERY-2, QUERY-4."""
    monkeypatch.setattr("soma_protocol.limits.question_visits_max", 2)
    _, lab, plant, port = networks = make_star("lab", "plant", "port")
    lab.send("ada", ALL, GASKET)
    plant.send("ada", ALL, Insight(text="the kiln cracks in frost"))
    run_all_rounds(networks, 3)
    [asked] = port.send("ada", ALL, QUESTION).ids
    run_all_rounds(networks, 6)
    [answer] = homes.list_nodes(lab.peers["ada"], "answer")
    assert list_holders(networks, asked) == ["hub", "lab", "port"]
    assert list_holders(networks, answer.id) == ["hub", "lab", "port"]


@pytest.mark.parametrize("ending", ["retraction", "revision", "erasure"])
def test_absent_authors_insight_is_cached_over_full_links_until_it_is_withdrawn(
    monkeypatch: pytest.MonkeyPatch, ending: str
) -> None:
    """QUERY-3, LINK-25."""
    monkeypatch.setattr("soma_protocol.limits.link_daily_max", 2)
    lab, _, plant = networks = make_linked_clusters("lab", "eu", "plant")
    send_items(lab.peers["ada"], [ALL], [Insight(text="noise")] * 16)
    [insight] = lab.send("ada", ALL, GASKET).ids
    run_all_rounds(networks, 4)
    assert list_holders(networks, insight) == ["lab"]
    author, asker = lab.peers.pop("ada"), plant.peers["ada"]
    plant.send("ada", ALL, QUESTION)
    run_all_rounds(networks, 4)
    assert list_holders(networks, insight) == ["lab", "eu", "plant"]
    [reference] = read_inbox_texts(asker)
    assert insight[:8] in reference
    assert "gasket" not in reference, "an untrusted text must not appear as the asker's own"
    lab.peers["ada"] = author
    if ending == "erasure":
        erase_item(author, insight)
    elif ending == "retraction":
        lab.send("ada", ALL, Retraction(), re=insight)
    else:
        lab.send("ada", ALL, Insight(text="it was the hose", supersedes=(insight,)))
    run_all_rounds(networks, 4)
    if ending == "erasure":
        assert not list_holders(networks, insight)
    else:
        links = {edge.link for edge in homes.list_incoming_links(asker, insight)}
        assert links & {"retracts", "supersedes"}


def test_sketch_covers_only_insights_that_may_cross_in_its_direction() -> None:
    """QUERY-1."""
    lab, region, plant = networks = make_linked_clusters("lab", "eu", "plant")
    lab.send("ada", ALL, GASKET)
    lab.send("ada", ALL, Insight(text="secret merger", topics=("local",)))
    lab.send("ada", "to-eu", Insight(text="private salary"))
    [erased] = lab.send("ada", ALL, Insight(text="vault combination")).ids
    [false] = lab.send("core", ALL, Insight(text="oil quenches fires")).ids
    lab.send("to-eu", ALL, Dispute(reason="it burns"), re=false)
    plant.send("ada", ALL, Insight(text="the kiln cracks"))
    run_all_rounds(networks, 3)
    erase_item(lab.peers["ada"], erased)
    run_all_rounds(networks, 5)
    assert read_branches(plant, region)["eu"].sketch == build_sketch([GASKET.text])
    lab.sign_charter(Rule(effect="forward", kind="summary", verdict="forbidden"))
    run_all_rounds(networks, 3)
    assert read_branches(plant, region)["eu"].sketch is None


def test_retracted_words_do_not_circulate_in_a_ring() -> None:
    """QUERY-1."""
    lab, region, plant = networks = make_linked_clusters("lab", "eu", "plant")
    add_bridge(plant, lab)
    [insight] = lab.send("ada", ALL, GASKET).ids
    run_all_rounds(networks, 4)
    assert read_branches(plant, region)["lab"].sketch
    lab.send("ada", ALL, Retraction(), re=insight)
    run_all_rounds(networks, 4)
    assert not any(branch.sketch for branch in read_branches(plant, region).values())


def test_replaced_file_is_ignored_until_its_bridge_repairs_it() -> None:
    """QUERY-1."""
    hub, lab, plant = networks = make_star("lab", "plant")
    lab.send("ada", ALL, GASKET)
    lab.run_rounds()
    forged = encode_sketches({"lab": build_sketch(["forged"])})
    hub.peers["to-lab"].share.write(layout.sketches_path("to-lab"), forged)
    hub.tick("to-plant")
    assert read_branches(hub, plant)["lab"].sketch is None
    run_all_rounds(networks, 8)
    assert read_branches(hub, plant)["lab"].sketch == build_sketch([GASKET.text])


@pytest.mark.parametrize("is_saturated", [True, False])
def test_bridge_that_claims_to_know_everything_loses_its_questions(
    monkeypatch: pytest.MonkeyPatch, is_saturated: bool
) -> None:
    """QUERY-5."""
    question = Question(text="why does the pump gasket leak oil?")
    false_sketch = b"\xff" * SKETCH_BYTES if is_saturated else build_sketch([question.text])
    build = sketches._build_link_sketch
    monkeypatch.setattr(
        sketches,
        "_build_link_sketch",
        lambda link: false_sketch if link.source == "liar" else build(link),
    )
    monkeypatch.setattr("soma_protocol.limits.question_visits_max", 1)
    hub, lab, _ = networks = make_star("lab", "liar")
    lab.send("ada", ALL, GASKET)
    run_all_rounds(networks, 2)
    if not is_saturated:
        for asker in ("ada", "core"):
            ids = send_items(hub.peers[asker], [ALL], [question] * 4).ids
        run_all_rounds(networks, 2)
        assert list_holders(networks, ids[0]) == ["hub", "liar"]
        hub.clock.advance(CLAIM_DUE_DAYS * DAY_MS)
    [asked] = hub.send("ada", ALL, question).ids
    run_all_rounds(networks, 3)
    assert list_holders(networks, asked) == ["hub", "lab"]
    for _ in range(CLAIM_KEPT_DAYS // 5):
        hub.run_rounds(hours=5 * 24)
    assert read_branches(hub, lab)["liar"].is_unreliable == is_saturated


@pytest.mark.parametrize("junk", ["made up later", "forged", "disputed late"])
def test_branch_that_answers_with_junk_becomes_unreliable(
    monkeypatch: pytest.MonkeyPatch, junk: str
) -> None:
    """QUERY-5."""
    claimed = Insight(text="pump gasket leak, buy now")
    sketch = build_sketch([claimed.text])
    monkeypatch.setattr(
        sketches, "_build_link_sketch", lambda link: sketch if link.source == "liar" else None
    )
    hub, lab, liar = networks = make_star("lab", "liar")
    lab.send("ada", ALL, Insight(text="the kiln cracks"))
    liar.send("ada", ALL, Insight(text="noise"))
    run_all_rounds(networks, 2)
    for asker in ("ada", "core"):
        send_items(hub.peers[asker], [ALL], [QUESTION] * 4)
    run_all_rounds(networks, 2)
    if junk == "forged":
        item_id = publish_forgery(hub.peers["to-liar"], "ada@liar", claimed)
    else:
        insight = Insight(text="pump gasket leak, act fast") if junk == "made up later" else claimed
        [item_id] = liar.send("ada", ALL, insight).ids
    run_all_rounds(networks, 4)
    assert "hub" in list_holders(networks, item_id)
    hub.run_rounds(hours=24 * CLAIM_DUE_DAYS)
    if junk == "disputed late":
        hub.send("ada", ALL, Question(text="who has the key?"))  # Routing it stores the verdicts.
        hub.run_rounds()
        assert not read_branches(hub, lab)["liar"].is_unreliable
        for asker in ("ada", "core"):
            hub.send(asker, ALL, Dispute(reason="spam"), re=item_id)
        hub.run_rounds()
    assert read_branches(hub, lab)["liar"].is_unreliable


def test_branches_that_share_a_false_claim_do_not_escape_the_check() -> None:
    """QUERY-5."""
    hub, lab, *liars = make_star("lab", "plant", "port", "yard")
    bridge = lab.peers["to-hub"]
    router = Router(Link(bridge, bridge.linked["hub"]))
    router.branches.update({liar.cluster: Branch(build_sketch([GASKET.text])) for liar in liars})
    ids = [hub.send(asker, ALL, QUESTION).ids[0] for asker in ("ada", "core") * 4]
    hub.run_rounds()
    for item_id in ids:
        question = homes.get_node(hub.peers["to-lab"], item_id)
        assert question
        router.route_question(question)
    assert len(router._claims) == len(ids)


@pytest.mark.parametrize("attack", ["copy without visits", "answer in the asker's name"])
def test_hostile_bridge_cannot_stop_a_question(attack: str) -> None:
    """QUERY-2."""
    hub, lab, _, port = networks = make_star("lab", "liar", "port")
    lab.send("ada", ALL, GASKET)
    run_all_rounds(networks, 2)
    [asked] = port.send("ada", ALL, QUESTION).ids
    port.tick("to-hub")
    hub.tick("to-liar")
    liar = hub.peers["to-liar"]
    question = homes.get_node(liar, asked)
    assert question
    if attack == "copy without visits":
        [bundle] = Link(liar.linked["liar"], liar).build_relays([question.item])
        assert isinstance(bundle.relay.body, Relay)
        send_items(liar, [ALL], [Relay(page=bundle.relay.body.page, path=("ada@liar",))])
    else:
        publish_forgery(
            liar, "ada@port", Answer(text="solved"), ("ada@liar",), re=asked, thread=asked
        )
    run_all_rounds(networks, 2)
    assert not hub.quarantined("to-lab")
    assert "lab" in list_holders(networks, asked)


def fill_links(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use up every link's budget, so that an insight crosses only as an answer."""
    monkeypatch.setattr(Link, "count_forwarded", lambda link: link.budget)


def test_forged_matches_do_not_displace_a_genuine_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    """QUERY-3."""
    fill_links(monkeypatch)
    hub, lab, _ = networks = make_star("lab", "liar")
    for number in range(4):
        publish_forgery(hub.peers["to-liar"], f"fake{number}@liar", Insight(text=QUESTION.text))
    [insight] = hub.send("ada", ALL, Insight(text="a dry gasket leaks, so grease it")).ids
    run_all_rounds(networks, 3)
    lab.send("ada", ALL, QUESTION)
    run_all_rounds(networks, 3)
    assert "lab" in list_holders(networks, insight)


@pytest.mark.parametrize("is_linked", [True, False])
def test_old_copy_answers_only_while_a_retraction_could_reach_it(
    monkeypatch: pytest.MonkeyPatch, is_linked: bool
) -> None:
    """QUERY-6."""
    fill_links(monkeypatch)
    lab, region, plant, port = networks = make_linked_clusters("lab", "eu", "plant", "port")
    [insight] = lab.send("ada", ALL, GASKET).ids
    run_all_rounds(networks, 3)
    plant.send("ada", ALL, QUESTION)
    run_all_rounds(networks, 4)
    assert list_holders(networks, insight) == ["lab", "eu", "plant"]
    if not is_linked:
        region.roles["to-lab"] = ()
        region.sign_roster(region.members())
    for _ in range(2):
        lab.clock.advance((CACHE_DAYS + 1) * DAY_MS // 2)
        run_all_rounds(networks, 1)
    plant.send("core", ALL, Insight(text="the pump is loud"))  # This attracts the question.
    run_all_rounds(networks, 2)
    [asked] = port.send("ada", ALL, QUESTION).ids
    run_all_rounds(networks, 3)
    assert "plant" in list_holders(networks, asked)
    assert ("port" in list_holders(networks, insight)) == is_linked


def test_branch_that_delivers_stays_reliable() -> None:
    """QUERY-5."""
    hub, lab, plant = networks = make_star("lab", "plant")
    lab.send("ada", ALL, GASKET)
    run_all_rounds(networks, 2)
    for asker in ("ada", "core"):
        send_items(hub.peers[asker], [ALL], [QUESTION] * 4)
    hub.run_rounds(CLAIM_DUE_DAYS + 2, hours=24)
    assert not read_branches(hub, plant)["lab"].is_unreliable


def test_question_fetches_only_valid_matching_insights_over_two_full_links(
    small_budget: int,
) -> None:
    """LINK-25, QUERY-3."""
    lab, region, plant = networks = make_linked_clusters("lab", "eu", "plant")
    share_many(lab, small_budget + 2)
    share_many(plant, small_budget + 2)
    run_all_rounds(networks, 4)
    share_many(lab, 8, "valves")
    closest = share(lab, "grease helps against frost", topics=("valves",))
    share_invalid_insights(lab)
    run_all_rounds(networks, 2)
    before = list_insight_ids(plant)
    del lab.peers["ada"]  # The author need not be running.
    plant.send("core", ALL, Question(text="who sells kilns?", topics=("kilns",)))
    [asked] = plant.send("core", ALL, Question(text="what about frost?", topics=("valves",))).ids
    run_all_rounds(networks, 5)
    assert list_insight_ids(plant) - before == {closest}
    assert [node.id for node in homes.list_nodes(lab.peers["core"], "question")] == [asked]
    assert_nothing_leaked(region)


@pytest.mark.integration
def test_one_asker_cannot_use_the_whole_overdraft(monkeypatch: pytest.MonkeyPatch) -> None:
    """LINK-28."""
    monkeypatch.setattr("soma_protocol.limits.link_daily_max", 4)
    budget = 28  # The weekly budget of a cluster's only link.
    lab, region = networks = make_linked_clusters("lab", "eu")
    parts = [Insight(text=f"part{number} sticks") for number in range(2 * budget)]
    send_items(lab.peers["ada"], [ALL], parts)
    [wanted] = lab.send("ada", ALL, Insight(text="the pump leaks", topics=("pumps",))).ids
    del lab.peers["ada"], lab.peers["core"]
    run_all_rounds(networks, 3)
    for number in range(budget, 2 * budget):
        region.send("ada", ALL, Question(text=f"what is part{number}?"))
    run_all_rounds(networks, 2)
    region.send("core", ALL, Question(text="which pump leaks?"))
    run_all_rounds(networks, 2)
    assert homes.get_node(region.peers["core"], wanted)

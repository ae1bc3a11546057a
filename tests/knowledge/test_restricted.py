"""Lessons stay with their owner's peers until the owner shares them."""

from __future__ import annotations

import pytest

from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.turns.causes import accept_question
from peer.bus.mail.erase import erase_item
from peer.bus.mail.publication import flush_feed, queue_publication
from peer.bus.mail.replies import retract_item
from peer.home.caller import Caller, CallingTask
from peer.interfaces.views.knowledge import search_knowledge
from peer.knowledge.insights.feedback import send_feedback
from peer.knowledge.insights.recall import Query
from peer.knowledge.insights.relevance import Scope, list_best_supported_insights
from soma_protocol import canonical
from soma_protocol.governance.documents import AGENT_ROLE_PREFIX, OWNER_ROLE, Rule
from soma_protocol.messages import Copies, Endorsement, Insight, Question, Restriction, Sharing
from soma_protocol.records import replace
from tests.support import homes
from tests.support.links import read_inbox
from tests.support.network import Network

SHOP = "example.org/shop"
LESSON = Insight(text="The salary model needs the zebra table.", repository=SHOP, confidence=900)


@pytest.fixture
def network() -> Network:
    """Kay has a second machine, `desk`. Lee is a teammate, and `guest` is in no squad."""
    network = Network(["kay", "desk", "lee", "guest"])
    network.roles = {
        "kay": (OWNER_ROLE, "squad/kay", "squad/dev"),
        "desk": ("squad/kay", "squad/dev"),
        "lee": ("squad/dev",),
    }
    network.sign_roster(network.members())
    network.run_rounds(2)
    return network


def learn(network: Network, name: str, body: Insight = LESSON, caller: Caller | None = None) -> str:
    peer = network.peers[name]
    peer.caller = caller or Caller(program="claude")
    item_id = network.send(name, "all", body).ids[0]
    peer.caller = Caller()
    network.run_rounds(2)
    return item_id


def share(
    network: Network, name: str, version: int = 1, owner: str = "", *, by_agent: bool = False
) -> None:
    peer = network.peers[name]
    restriction = Restriction(owner=peer.full_address(owner or name), repository=SHOP, squad="dev")
    with peer.home.transaction():
        queue_publication(
            peer, Sharing(version=version), is_automatic=by_agent, restriction=restriction
        )
    flush_feed(peer)
    network.run_rounds(3)


def list_holders(network: Network, text: str = "zebra") -> set[str]:
    """Return the peers that have a text in any stored item."""
    return {
        name
        for name, peer in network.peers.items()
        for item in (*homes.list_received(peer), *homes.list_written(peer))
        if text.encode() in item.data and not (item.is_local and item.kind == "copies")
    }


def list_shown(network: Network, name: str, *readers: str) -> dict[str, bool]:
    """Return whether each insight in a prompt would be a standing rule, by id."""
    peer = network.peers[name]
    homes.count_search_hits(peer, "zebra")  # A search updates the index.
    addresses = [peer.full_address(reader) for reader in readers]
    scope = Scope(SHOP, submitter=next(iter(addresses), ""))
    insights = list_best_supported_insights(peer, scope, 10, readers=addresses)
    return {insight.id: insight.is_approved for insight in insights}


@pytest.mark.costly
def test_a_lesson_reaches_only_the_owners_machines(network: Network) -> None:
    """READER-1."""
    lesson_id = learn(network, "kay")
    assert list_holders(network) == {"kay", "desk"}
    assert list_shown(network, "desk") == {lesson_id: False}
    assert not network.list_files("peers/kay/outbox/feed")
    assert not read_inbox(network.peers["desk"])
    assert network.run_until_idle()


@pytest.mark.costly
def test_the_users_own_insight_reaches_the_cluster(network: Network) -> None:
    """FORMAT-5."""
    learn(network, "kay", caller=Caller())
    assert list_holders(network) == set(network.peers)


@pytest.mark.costly
def test_a_lesson_is_not_quoted_to_a_teammate(network: Network) -> None:
    """READER-2."""
    lesson_id = learn(network, "kay")
    question = Question(text="Which table does the salary model need?")
    for to in ("all", "kay", "desk"):
        network.send("lee", to, question)
    network.run_rounds(4)
    assert list_holders(network) == {"kay", "desk"}
    assert not list_shown(network, "kay", "lee")
    assert lesson_id in list_shown(network, "kay", "desk")
    share(network, "kay")
    assert lesson_id in list_shown(network, "kay", "lee")


@pytest.mark.costly
def test_opinions_and_successors_stay_with_the_lessons_readers(network: Network) -> None:
    """READER-1."""
    lesson_id = learn(network, "kay")
    send_feedback(network.peers["desk"], lesson_id, "wrong", "it is the zebra view")
    network.send("desk", "all", Endorsement(), re=lesson_id)
    network.send("kay", "all", replace(LESSON, supersedes=(lesson_id,)))
    retract_item(network.peers["kay"], lesson_id, "no zebra")
    network.run_rounds(3)
    assert list_holders(network, lesson_id) == {"kay", "desk"}
    assert {"supports", "refutes"} <= {
        edge.link for edge in homes.list_incoming_links(network.peers["kay"], lesson_id)
    }


@pytest.mark.costly
def test_an_erased_lesson_is_deleted_by_its_readers(network: Network) -> None:
    erase_item(network.peers["kay"], learn(network, "kay"))
    network.run_rounds(2)
    assert not list_holders(network)


@pytest.mark.costly
def test_a_machine_that_joins_later_gets_earlier_lessons(network: Network) -> None:
    """READER-3."""
    learn(network, "kay")
    members = network.members()
    members["laptop"] = {network.add_peer("laptop").signer.key: "active"}
    network.roles["laptop"] = ("squad/kay",)
    network.sign_roster(members)
    network.run_rounds(3)
    assert list_holders(network) == {"kay", "desk", "laptop"}


@pytest.mark.costly
def test_sharing_covers_all_machines_and_one_repository_until_it_ends(network: Network) -> None:
    """READER-4."""
    lesson_id = learn(network, "desk")
    learn(network, "kay", replace(LESSON, text="Taxes use the quokka form.", repository="taxes"))
    share(network, "kay")
    assert list_holders(network) == {"kay", "desk", "lee"}
    assert lesson_id in list_shown(network, "lee")
    assert not list_shown(network, "lee", "guest")
    assert list_holders(network, "quokka") == {"kay", "desk"}
    share(network, "kay", 2)
    learn(network, "desk", replace(LESSON, text="Prices are in the okapi file."))
    assert list_holders(network, "okapi") == {"kay", "desk"}


@pytest.mark.costly
def test_only_the_owner_in_person_can_share(network: Network) -> None:
    """READER-4."""
    learn(network, "kay")
    share(network, "lee")
    share(network, "lee", owner="kay")
    share(network, "desk", by_agent=True)
    assert list_holders(network) == {"kay", "desk"}


@pytest.mark.costly
def test_a_rule_that_needs_approval_keeps_lessons_from_the_squad(network: Network) -> None:
    network.sign_charter(Rule(effect="publish", kind="insight", verdict="approve"))
    network.run_rounds(2)
    learn(network, "kay")
    share(network, "kay")
    assert list_holders(network) == {"kay", "desk"}


@pytest.mark.costly
def test_a_workers_lesson_goes_to_the_submitter_under_the_workers_name(network: Network) -> None:
    task = CallingTask(SHOP, 0, "task", owner=network.peers["kay"].address)
    lesson_id = learn(network, "lee", caller=Caller(program="claude", task=task))
    assert list_holders(network) == {"kay", "desk", "lee"}
    node = homes.get_node(network.peers["desk"], lesson_id)
    assert node is not None
    assert node.author == network.peers["lee"].address


@pytest.mark.costly
def test_a_copy_of_another_authors_item_is_quarantined(network: Network) -> None:
    """READER-3."""
    owner = network.peers["kay"].address
    forged = network.forge_item("kay", LESSON, restriction=Restriction(owner=owner))
    network.send("lee", "desk", Copies(items=(canonical.decode(forged),)))
    network.run_rounds(2)
    assert network.quarantine_rules("desk") == {"ITEM-3"}
    assert not list_shown(network, "desk")


@pytest.mark.costly
def test_only_the_readers_own_user_declares_standing_rules(network: Network) -> None:
    """READER-5."""
    workers_id = learn(network, "lee", caller=Caller())
    own_id = learn(network, "desk", replace(LESSON, text="Always use pnpm."), Caller())
    assert list_shown(network, "kay") == {workers_id: False, own_id: True}
    assert list_shown(network, "lee", "kay") == {workers_id: False, own_id: True}
    network.send("kay", "all", Endorsement(), re=workers_id)
    assert list_shown(network, "kay")[workers_id]


@pytest.mark.costly
def test_an_erasure_reaches_a_squad_that_no_longer_reads_the_lessons(network: Network) -> None:
    """READER-3."""
    lesson_id = learn(network, "kay")
    share(network, "kay")
    share(network, "kay", 2)
    erase_item(network.peers["kay"], lesson_id)
    network.run_rounds(2)
    assert not list_holders(network)


@pytest.mark.costly
def test_a_new_machine_does_not_learn_of_a_share_that_has_ended(network: Network) -> None:
    """READER-4: the machine that ended it may be switched off."""
    share(network, "kay")
    share(network, "desk", 2)
    members = network.members()
    members["laptop"] = {network.add_peer("laptop").signer.key: "active"}
    network.roles["laptop"] = ("squad/kay",)
    network.sign_roster(members)
    for name in ("kay", "laptop", "lee") * 3:
        network.tick(name)
    network.peers["laptop"].caller = Caller(program="claude")
    network.send("laptop", "all", LESSON)
    network.tick("lee")
    assert list_holders(network) == {"laptop"}


@pytest.mark.costly
def test_a_machine_of_two_users_keeps_their_lessons_and_rules_apart(network: Network) -> None:
    """READER-2, READER-5."""
    network.roles |= {"lee": (OWNER_ROLE, "squad/lee"), "desk": ("squad/kay", "squad/lee")}
    network.sign_roster(network.members())
    network.run_rounds(2)
    task = CallingTask(SHOP, 0, "task", owner=network.peers["kay"].address)
    lesson_id = learn(network, "desk", caller=Caller(program="claude", task=task))
    assert list_holders(network) == {"kay", "desk"}
    rule_id = learn(network, "lee", replace(LESSON, text="Always use pnpm."), Caller())
    assert list_shown(network, "desk", "kay") == {lesson_id: False, rule_id: False}
    assert list_shown(network, "desk", "lee") == {rule_id: True}


@pytest.mark.costly
@pytest.mark.parametrize(("asker", "is_found"), [("kay", True), ("lee", False)])
def test_an_agents_search_finds_a_lesson_only_for_its_readers(
    network: Network, asker: str, is_found: bool
) -> None:
    """READER-2."""
    network.roles["desk"] = (f"{AGENT_ROLE_PREFIX}kay",)
    network.sign_roster(network.members())
    network.run_rounds(2)
    lesson_id = learn(network, "kay")
    agent = network.peers["desk"]
    with agent.home.transaction():
        save_agent_config(agent.home, AgentConfig(directory="notes", function="agent.py:turn"))
    (question_id,) = network.send(asker, "desk", Question(text="Search your knowledge.")).ids
    network.tick("desk")
    with agent.home.transaction():
        accept_question(agent, question_id)
    agent.caller = Caller(program="turn")
    hits = search_knowledge(agent, Query(text="zebra")).hits
    assert [hit.id for hit in hits] == [lesson_id] * is_found


@pytest.mark.costly
def test_a_retraction_reaches_a_former_reader_only_if_that_got_the_lesson(network: Network) -> None:
    """READER-3."""
    earlier_id = learn(network, "kay")
    share(network, "kay")
    share(network, "kay", 2)
    later_id = learn(network, "kay", replace(LESSON, text="Prices are in the okapi file."))
    retract_item(network.peers["kay"], earlier_id, "it is outdated")
    retract_item(network.peers["kay"], later_id, "the okapi file is gone")
    network.run_rounds(2)
    assert not list_shown(network, "lee")
    assert list_holders(network, "okapi") == {"kay", "desk"}


@pytest.mark.costly
@pytest.mark.parametrize("author", ["kay", "desk"])
def test_a_share_ends_when_its_key_is_compromised(network: Network, author: str) -> None:
    """READER-4."""
    share(network, "desk")
    network.rekey("desk", "compromised")
    network.run_rounds(3)
    learn(network, author)
    assert list_holders(network) == {"kay", "desk"}
    share(network, "kay", 3)
    assert list_holders(network) == {"kay", "desk", "lee"}


@pytest.mark.costly
def test_a_share_outlasts_a_new_key_and_another_members_decision(network: Network) -> None:
    """READER-4."""
    share(network, "desk")
    network.rekey("desk")
    network.run_rounds(3)
    share(network, "lee", 2)
    share(network, "lee", 2, owner="kay")
    learn(network, "kay")
    assert list_holders(network) == {"kay", "desk", "lee"}

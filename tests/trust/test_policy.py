"""The policy's verdicts, its classification of authors, and its enforcement in the core."""

from __future__ import annotations

from itertools import product
from pathlib import Path

import pytest

from peer.bus.mail.trace import build_trace, fetch_reported_events
from peer.home.caller import UNREGISTERED, Caller
from peer.home.local_peer import LocalPeer
from peer.interfaces.views.action_items import list_action_items
from peer.interfaces.views.briefing import build_briefing
from peer.trust import policy
from peer.trust.governance.muting import set_muted
from peer.trust.policy import Action, Party, Verdict, classify, decide, find_allowed_ids, is_allowed
from soma_protocol.governance.documents import OWNER_ROLE
from soma_protocol.messages import Alert, Question
from soma_protocol.peer_documents import (
    MessageProgress,
    ProgressEvent,
    RefusedPage,
    sign_peer_document,
    verify_heartbeat,
    verify_receipt,
)
from soma_protocol.records import replace
from soma_registry import layout
from tests.support import homes
from tests.support.agents.office import configure_agent
from tests.support.harness.templates import reuse_network
from tests.support.links import revoke_key
from tests.support.network import CLUSTER, Network, make_insight, make_network

PLANTED = "planted"
SHOWN = "SHOW_TEXT SHOW_REPLY SHOW_TASK SHOW_INSIGHT COUNT_OPINION WAKE EXPORT_INSIGHT"
TEAMWORK = f"{SHOWN} PUBLISH_LESSON PUBLISH_RATING RECEIVE_PROGRESS RECEIVE_LOCAL FORWARD"
WORK = "RUN_BUILTIN RUN_TASK MERGE"
PRIVILEGES = "USE_PRIVATE_FILES USE_LOGIN RUN_UNCONFINED"
ENDORSABLE = "SHOW_INSIGHT DECLARE_RULE"
# The actions that each party may cause, and those for which a person is asked.
EXPECTED = {
    Party.OWNER: (
        f"{TEAMWORK} {WORK} {PRIVILEGES} DECLARE_RULE ACT_AS_PEER RUN_SHELL RECEIVE_LESSON"
        " RECEIVE_CONVERSATION",
        "",
    ),
    Party.OWN_MACHINE: (
        f"{TEAMWORK} {WORK} DECLARE_RULE RECEIVE_LESSON RECEIVE_CONVERSATION",
        f"{PRIVILEGES} ACT_AS_PEER RUN_SHELL",
    ),
    Party.OWN_AGENT: (
        f"{TEAMWORK} {WORK} USE_PRIVATE_FILES USE_LOGIN ACT_AS_PEER RECEIVE_LESSON",
        "DECLARE_RULE RUN_SHELL",
    ),
    Party.TEAMMATE: (
        f"{TEAMWORK} {WORK} RECEIVE_CONVERSATION",
        f"{PRIVILEGES} DECLARE_RULE ACT_AS_PEER RUN_SHELL RECEIVE_LESSON",
    ),
    Party.POOL_WORKER: (
        f"{WORK} SHOW_TASK RECEIVE_LOCAL RECEIVE_CONVERSATION FORWARD",
        f"{PRIVILEGES} {ENDORSABLE} EXPORT_INSIGHT PUBLISH_LESSON RUN_SHELL RECEIVE_LESSON",
    ),
    Party.PERSON: (
        "SHOW_TEXT WAKE SHOW_REPLY PUBLISH_LESSON RECEIVE_LOCAL RUN_BUILTIN MERGE FORWARD",
        f"{PRIVILEGES} {ENDORSABLE} EXPORT_INSIGHT SHOW_TASK RUN_TASK RUN_SHELL RECEIVE_LESSON",
    ),
    Party.GUEST: (
        "SHOW_REPLY PUBLISH_LESSON RECEIVE_LOCAL RUN_BUILTIN MERGE FORWARD",
        f"{PRIVILEGES} {ENDORSABLE} EXPORT_INSIGHT SHOW_TASK RUN_TASK RUN_SHELL RECEIVE_LESSON",
    ),
    Party.LINKED: (
        "SHOW_REPLY SHOW_REPUTABLE_INSIGHT WAKE_RESTRICTED PUBLISH_LESSON MERGE FORWARD",
        f"{PRIVILEGES} {ENDORSABLE} SHOW_TASK RUN_BUILTIN RUN_TASK RUN_SHELL",
    ),
    Party.NON_MEMBER: (
        "FORWARD",
        f"{PRIVILEGES} {ENDORSABLE} {WORK} EXPORT_INSIGHT SHOW_TASK PUBLISH_LESSON RUN_SHELL",
    ),
    Party.FORGE: ("SHOW_TASK PUBLISH_RATING RUN_TASK MERGE", "PUBLISH_LESSON USE_LOGIN"),
    Party.STRANGER: ("", "SHOW_TASK PUBLISH_LESSON RUN_TASK USE_LOGIN MERGE"),
    Party.UNKNOWN: ("", f"{PRIVILEGES} MERGE"),
}


@pytest.mark.parametrize("party", Party)
def test_party_has_the_expected_verdict_for_every_action(party: Party) -> None:
    """SESS-7."""
    allowed, asked = map(str.split, EXPECTED[party])
    expected = dict.fromkeys(Action.__members__, Verdict.DENY)
    expected |= dict.fromkeys(allowed, Verdict.ALLOW) | dict.fromkeys(asked, Verdict.ASK)
    assert {action.name: decide(action, [party]) for action in Action} == expected


def test_combined_content_gets_the_strictest_verdict_and_acceptance_settles_only_ask() -> None:
    for action, first, second in product(Action, Party, Party):
        verdicts = {decide(action, [first]), decide(action, [second])}
        assert is_allowed(action, [first, second]) == (verdicts == {Verdict.ALLOW})
        is_acceptable = Verdict.DENY not in verdicts
        assert is_allowed(action, [first, second], is_accepted=True) == is_acceptable


def test_missing_row_or_party_is_denied(monkeypatch: pytest.MonkeyPatch) -> None:
    assert {decide(action, []) for action in Action} == {Verdict.DENY}
    monkeypatch.delitem(policy.TABLE, Action.WAKE)
    assert decide(Action.WAKE, [Party.OWNER]) == Verdict.DENY


@reuse_network
def build_network() -> Network:
    network = make_network("ann", "desk", "aide", "ben", "bot", "eve")
    network.roles = {
        "ann": (OWNER_ROLE, "squad/ann", "squad/dev"),
        "desk": ("squad/ann",),
        "aide": ("agent/ann",),
        "ben": ("squad/dev",),
        "bot": ("agent/ben",),
    }
    network.sign_roster(network.members())
    network.run_rounds(2, hours=0)
    return network


@pytest.fixture
def network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Network:
    """Return ann's two machines and her agent, her teammate ben with an agent, and a guest."""
    monkeypatch.chdir(tmp_path)  # A briefing would inspect the repository of the tests.
    return build_network()


def as_model(peer: LocalPeer) -> LocalPeer:
    return replace(peer, caller=Caller(UNREGISTERED))


def read_as_model(peer: LocalPeer) -> str:
    """Return the briefing and the action items that a session gets."""
    return f"{build_briefing(as_model(peer))} {list_action_items(as_model(peer))}"


def test_authors_are_classified_by_the_roster(network: Network) -> None:
    """SESS-6, HOSTED-1."""
    expected = {
        "ann": Party.OWNER,
        "desk": Party.OWN_MACHINE,
        "aide": Party.OWN_AGENT,
        "ben": Party.TEAMMATE,
        "bot": Party.TEAMMATE,
        "eve": Party.GUEST,
        "ben@elsewhere": Party.LINKED,
        "nobody": Party.NON_MEMBER,
    }
    for viewer in ("ann", "aide"):
        assert {name: classify(network.peers[viewer], name) for name in expected} == expected


def test_missing_or_foreign_key_makes_an_author_unknown(network: Network) -> None:
    ann, ben, eve = (network.peers[name] for name in ("ann", "ben", "eve"))
    assert classify(ann, ben.address, ben.signer.key) == Party.TEAMMATE
    for author, key in product((ann.address, ben.address), (None, eve.signer.key)):
        assert classify(ann, author, key) == Party.UNKNOWN


@pytest.mark.parametrize("change", ["mute", "mute cluster", "revoke", "leave squad"])
def test_stored_message_loses_its_effect_with_its_author(network: Network, change: str) -> None:
    """SESS-6."""
    ann, ben = network.peers["ann"], network.peers["ben"]
    (item_id,) = network.send("ben", "ann", PLANTED).ids
    network.tick("ann")
    messages = [homes.get_message(ann, item_id)]
    assert find_allowed_ids(ann, Action.WAKE, messages) == {item_id}
    assert PLANTED in read_as_model(ann)
    if change == "revoke":
        revoke_key(network, ben.signer.key)
    elif change == "leave squad":
        network.roles["ben"] = ()
        network.sign_roster(network.members())
    else:
        set_muted(ann.home, ben.address if change == "mute" else f"@{CLUSTER}")
    network.tick("ann")
    assert not find_allowed_ids(ann, Action.WAKE, messages)
    assert PLANTED not in read_as_model(ann)


@pytest.mark.costly
@pytest.mark.parametrize("author", ["ben", "eve"])
def test_problem_that_quotes_a_guest_is_shown_only_to_the_user(
    network: Network, author: str
) -> None:
    ann = network.peers["ann"]
    network.send(author, "all", Alert(severity="critical", text=PLANTED))
    network.run_rounds(2, hours=0)
    assert PLANTED in str(list_action_items(ann))
    assert (PLANTED in read_as_model(ann)) == (author == "ben")


@pytest.mark.costly
def test_free_text_in_a_guests_receipt_is_not_kept(network: Network) -> None:
    """RCPT-17."""
    ann, eve = network.peers["ann"], network.peers["eve"]
    (item_id,) = network.send("ann", "eve", "Hello").ids
    network.tick("eve")
    path = layout.receipt_path("eve", CLUSTER, "ann")
    receipt = verify_receipt(network.read_file(path), network.network, eve.address, ann.address)
    stream = receipt.streams[0]
    refused = (RefusedPage(seq=stream.received, rule=PLANTED),)
    event = ProgressEvent(event="withheld", at=0, session=PLANTED, reason=PLANTED)
    forged = replace(
        receipt,
        seq=receipt.seq + 1,
        streams=(replace(stream, refused=refused),),
        progress=(MessageProgress(item=item_id, events=(event,)),),
    )
    eve.share.write(path, sign_peer_document(forged, eve.signer))
    network.tick("ann")

    message = homes.get_message(ann, item_id)
    trace = build_trace(ann.home, ann.identity, message)
    reported = fetch_reported_events(ann, message)
    assert trace.state == "quarantined"
    assert [problem.kind for problem in homes.list_problems(ann)] == ["refused_page"]
    assert PLANTED not in f"{read_as_model(ann)} {trace} {reported}"


@pytest.mark.costly
def test_free_word_in_a_heartbeat_is_not_kept(network: Network) -> None:
    ann, eve = network.peers["ann"], network.peers["eve"]
    path = layout.heartbeat_path("eve")
    heartbeat = verify_heartbeat(network.read_file(path), network.network, eve.address)
    forged = replace(heartbeat, seq=heartbeat.seq + 1, lifecycle=PLANTED)
    eve.share.write(path, sign_peer_document(forged, eve.signer))
    network.clock.advance(60_000)
    network.tick("ann")
    assert homes.get_neighbours(ann)["eve"].lifecycle == "other"


def test_muted_machine_is_not_one_of_the_users_own() -> None:
    """SESS-6."""
    network = Network(["kay", "desk", "lee"])
    network.roles = {"kay": (OWNER_ROLE, "squad/kay"), "desk": ("squad/kay",)}
    network.sign_roster(network.members())
    network.run_rounds(1)
    kay = network.peers["kay"]
    assert policy.list_own_machines(kay) == ["desk"]
    set_muted(kay.home, network.peers["desk"].address)
    assert policy.list_own_machines(kay) == []


def test_classifier_knows_the_local_peer_by_its_name_and_current_key(network: Network) -> None:
    """SESS-6."""
    ann, aide = network.peers["ann"], network.peers["aide"]
    set_muted(ann.home, f"@{CLUSTER}")
    assert [classify(ann, name) for name in ("", "ann", "aide", "ben")] == [
        *[Party.OWNER] * 2,
        *[Party.UNKNOWN] * 2,
    ]
    assert classify(ann, "ann", ann.signer.key) == Party.OWNER
    assert [classify(aide, "", key) for key in (policy.CURRENT_KEY, aide.signer.key)] == [
        Party.OWN_AGENT
    ] * 2
    assert {classify(aide, "ben", key) for key in ("a", "z")} == {Party.UNKNOWN}
    assert {classify(aide, f"aide@{cluster}") for cluster in ("a", "z")} == {Party.LINKED}


def test_without_a_roster_only_the_local_peer_is_known(network: Network) -> None:
    ann = network.peers["ann"]
    classifier = policy.Classifier(ann.home, ann.address, None)
    assert [classifier.classify(name) for name in ("ann", "desk")] == [
        Party.OWNER,
        Party.NON_MEMBER,
    ]


def test_removed_member_and_the_agent_of_a_removed_host_lose_their_trust(network: Network) -> None:
    members = network.members()
    network.sign_roster(members | {"ben": dict.fromkeys(members["ben"], "retired")})
    network.tick("ann")
    ann = network.peers["ann"]
    assert classify(ann, "ben") == Party.NON_MEMBER
    assert not policy.allows(ann, Action.WAKE, "bot")


def test_publication_needs_all_its_authors_and_a_key_that_is_still_valid(network: Network) -> None:
    ann = network.peers["ann"]
    (item_id,) = network.send("ben", "all", make_insight(PLANTED)).ids
    network.tick("ann")

    def allows(*authors: str) -> bool:
        return policy.allows(ann, Action.SHOW_TEXT, *authors, item_id=item_id)

    assert (allows("ben"), allows("ben", "desk"), allows("ben", "eve")) == (True, True, False)
    network.rekey("ben", "compromised")
    network.tick("ann")
    assert (policy.allows(ann, Action.SHOW_TEXT, "ben"), allows("ben")) == (True, False)


@pytest.mark.parametrize(("asker", "is_allowed_to_wake"), [("desk", True), ("eve", False)])
def test_forwarded_question_has_the_trust_of_its_asker_too(
    network: Network, asker: str, is_allowed_to_wake: bool
) -> None:
    ann = network.peers["ann"]
    (item_id,) = network.send("ben", "ann", Question(text="?", asker=f"{asker}@{CLUSTER}")).ids
    network.tick("ann")
    allowed_ids = find_allowed_ids(ann, Action.WAKE, [homes.get_message(ann, item_id)])
    assert bool(allowed_ids) is is_allowed_to_wake


def test_people_raises_only_a_guest_or_a_name_that_no_member_has(network: Network) -> None:
    aide = network.peers["aide"]
    expected = {
        "eve": Party.PERSON,
        "invited": Party.PERSON,
        f"invited@{CLUSTER}": Party.NON_MEMBER,
        "nobody": Party.NON_MEMBER,
        "ben": Party.TEAMMATE,
        "desk": Party.OWN_MACHINE,
    }
    configure_agent(aide, people=("eve", "invited", "ben", "desk"))
    assert {name: classify(aide, name) for name in expected} == expected

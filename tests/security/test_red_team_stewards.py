"""What somebody does to stewards who can write the share, and has a key that is no good any more.

Keys: none at all, one that a former root named, or that of a steward of one place only. What the
stewards' own programs then do is looked at, and what peers make of that.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from peer.governance import authorization
from peer.governance.authorization import get_authorization, load_effective_documents
from peer.governance.withheld import find_unknown_heads, record_withheld
from peer.stewards import catalog as known_module
from peer.stewards.audit import read_history
from peer.stewards.cosigning import cosign_pending, list_pending_documents, list_pending_rows
from peer.stewards.decisions import DecisionSubject, _quote_item, sign_decision
from peer.stewards.delegation import delegate_roles, revoke_key
from peer.stewards.halts import sign_halt
from peer.stewards.reissue import predict_next_trust
from peer.voting.electorate import get_electors, get_vetoed_hashes
from soma_protocol import canonical, wire
from soma_protocol.errors import WaitingError
from soma_protocol.governance.documents import (
    HEAD,
    ROSTER,
    Decision,
    DocumentHead,
    Member,
    MemberKey,
)
from soma_protocol.governance.request import parse_request
from soma_protocol.governance.verify import verify_partial_document
from soma_protocol.messages import ItemHead, Note, Request, build_item
from soma_protocol.signing import sign_envelope
from soma_registry import steward_documents
from tests.support import homes
from tests.support.network import DAY_MS, make_network
from tests.support.stewards import Stewards, get_path_and_digest


@pytest.fixture
def stewards() -> Stewards:
    return Stewards(make_network())


def test_a_root_that_only_a_stranger_signed_waits_for_nobody(stewards: Stewards) -> None:
    """AUTH-22: whoever can write the share can name himself in a root; no steward signs it."""
    kay = stewards.signing("kay")
    memory = stewards.network.memory
    data = stewards.sign_to_bytes(stewards.next_root(("kay", "eve"), 1), "eve")
    steward_documents.publish_partial_document(
        memory, verify_partial_document(data, kay.load_catalog().trust)
    )
    known = kay.load_catalog()
    now = kay.clock.wall_ms()
    assert not list_pending_documents(known, now)
    assert (
        predict_next_trust(known, now) == known.trust
    )  # else a revocation signs nothing again for now
    assert not cosign_pending(kay)
    assert set(stewards.tick().values()) == {"idle"}
    assert stewards.get_root_version("core") == 1


def test_a_root_that_a_steward_began_waits_for_the_next_one(stewards: Stewards) -> None:
    """AUTH-22: what a steward of the present root has signed is for those whom it adds."""
    data = stewards.sign_to_bytes(stewards.next_root(("kay", "lee"), 2), "kay")
    part = verify_partial_document(data, stewards.signing("kay").load_catalog().trust)
    steward_documents.publish_partial_document(stewards.network.memory, part)
    assert [done.waits_for for done in cosign_pending(stewards.signing("lee"))][:1] == [None]


def test_of_two_next_roots_a_desk_takes_the_lower_hash_as_peers_do(stewards: Stewards) -> None:
    """ROOT-12: whichever of the two files has the lower bytes."""
    one, two = next(
        pair
        for at in count(1)
        for pair in [
            [stewards.sign_to_bytes(stewards.next_root(("kay",), at=n), "kay") for n in (at, 0)]
        ]
        if (pair[0] < pair[1]) != (get_path_and_digest(pair[0]) < get_path_and_digest(pair[1]))
    )
    stewards.publish(one)
    stewards.publish(two)
    stewards.tick()
    lower = min(get_path_and_digest(one)[1], get_path_and_digest(two)[1])
    assert stewards.signing("kay").load_catalog().trust.digest == lower
    assert stewards.get_effective_digest("core", "soma/root/1") == lower


@pytest.mark.parametrize("act", ["delegate", "revoke", "charter sign"])
def test_a_halt_of_a_withdrawn_key_is_not_signed_again(stewards: Stewards, act: str) -> None:
    """AUTH-23: a steward who sees it for the first time lends it no signature."""
    stewards.rotate(("kay", "lee"), 1, "kay")
    stewards.tick()
    stewards.rotate(("kay",), 1, "kay")  # lee's key was stolen
    stewards.tick()
    stewards.sign(stewards.order("halt"), "lee")
    kay = stewards.signing("kay")
    for _ in range(2):  # also not once his shelf has whatever it takes in
        if act == "delegate":
            delegate_roles(kay, "other.eu", {"max": stewards.keys["max"].key}, ["order"])
        elif act == "revoke":
            revoke_key(kay, stewards.keys["fay"].key, "*", "")
        else:
            assert not cosign_pending(kay)
    assert set(stewards.tick().values()) == {"idle"}


def test_a_halt_that_held_is_signed_again(stewards: Stewards) -> None:
    """AUTH-23: whoever withdraws a key signs again what halts by it alone; newcomers obey it."""
    stewards.sign(stewards.delegation("*", "max"), "kay")
    stewards.sign(stewards.order("halt"), "max")
    stewards.tick()
    kay = stewards.signing("kay")
    revoke_key(kay, stewards.keys["max"].key, "*", "")
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    assert set(stewards.tick().values()) == {"paused"}


# -------------------------------------------------- a steward of one place, and what is elsewhere

OF = "ab" * 32


@pytest.fixture
def far(stewards: Stewards) -> Stewards:
    """Eve may approve and halt, but nobody else than one peer of another cluster."""
    given = stewards.delegation("x@far.eu", "eve", roles=("approval", "order"))
    stewards.sign(given, "kay")
    stewards.tick()
    return stewards


def decision(
    stewards: Stewards, word: str, scope: str, number: int = 0, **more: object
) -> Decision:
    salt = canonical.encode_base32(number.to_bytes(16, "big"))
    values = {**stewards.common_fields(), "decision": word, "scope": scope, "of": OF, "salt": salt}
    return Decision(**values | more)


@pytest.mark.parametrize("good", ["approve", "deny"])
@pytest.mark.parametrize("evil", ["approve", "deny"])
def test_a_decision_for_somebody_else_hides_none(far: Stewards, good: str, evil: str) -> None:
    """ASK-3, ASK-5: whatever its hash, and whichever comes first."""
    mine = far.sign(decision(far, good, "core@lab.eu"), "kay")
    lower = next(
        digest
        for number in count(1)
        if (digest := far.sign(decision(far, evil, "x@far.eu", number), "eve")) < mine
    )
    far.tick()
    core = far.network.peers["core"]
    assert {mine, lower} <= homes.get_documents(core).keys()
    said = get_authorization(core).get_decision(OF, "core@lab.eu")
    assert said is not None
    assert (said.decision, said.scope) == (good, "core@lab.eu")
    assert get_authorization(core).get_decision(OF, "scout@lab.eu") is None


def test_of_two_yes_the_one_that_ends_last_counts(far: Stewards) -> None:
    """ASK-3: a yes that is over hides none that is not."""
    now = far.network.clock.wall_ms()
    for number in range(8):
        until = now - 1 + (number == 5) * DAY_MS
        far.sign(decision(far, "approve", "core@lab.eu", number, until=until), "kay")
    far.tick()
    said = get_authorization(far.network.peers["core"]).get_decision(OF, "core@lab.eu")
    assert said is not None
    assert said.until == now - 1 + DAY_MS


@pytest.mark.parametrize("evil", ["approve", "deny"])
@pytest.mark.parametrize("yes", [True, False])
def test_a_steward_answers_whatever_was_said_for_others(
    far: Stewards, evil: str, yes: bool
) -> None:
    """ASK-3, ASK-5: his program takes no decision for somebody else for an answer."""
    far.sign(decision(far, evil, "x@far.eu"), "eve")
    what = DecisionSubject("id", OF, "core@lab.eu", (), ())
    done = sign_decision(far.signing("kay"), far.network.peers["scout"], what, approve=yes)
    assert not done.already_signed
    far.tick()
    said = get_authorization(far.network.peers["core"]).get_decision(OF, "core@lab.eu")
    assert said is not None
    assert said.decision == ("approve" if yes else "deny")


@pytest.mark.parametrize("what", ["scope", "for ever", "long"])
def test_a_steward_adds_his_name_to_no_other_yes(stewards: Stewards, what: str) -> None:
    """ASK-3: what another one began is signed only if it says what his own would say."""
    stewards.rotate(("kay", "lee"), 2, "kay", "lee")
    now = stewards.network.clock.wall_ms()
    until = {"for ever": None, "long": now + 30 * DAY_MS, "scope": now + DAY_MS}[what]
    scope = "*" if what == "scope" else "core@lab.eu"
    kay = stewards.signing("kay")
    begun = stewards.sign_to_bytes(decision(stewards, "approve", scope, until=until), "lee")
    part = verify_partial_document(begun, kay.load_catalog().trust)
    steward_documents.publish_partial_document(stewards.network.memory, part)
    with pytest.raises(WaitingError):  # it waits for lee to say the same
        sign_decision(
            kay,
            stewards.network.peers["scout"],
            DecisionSubject("id", OF, "core@lab.eu", (), ()),
            approve=True,
        )
    stewards.tick()
    assert not get_authorization(stewards.network.peers["core"]).decisions


def test_a_hidden_order_for_somebody_else_pauses_nobody(far: Stewards) -> None:
    """HALT-7: who may halt one peer cannot pause others by the head of an order that is not."""
    for scope, by, may_act in (
        ("x@far.eu", "eve", True),
        ("x@far.eu", "kay", False),
    ):
        core = far.network.copy().peers["core"]
        head = DocumentHead(
            network=far.network.network,
            of="soma/order/1",
            scope=scope,
            number=0,
            hash=canonical.sha256_hex(by.encode()),
        )
        value = canonical.decode(sign_envelope(HEAD, wire.dump(head), [far.keys[by]]))
        heard = find_unknown_heads(core, [value])
        assert record_withheld(core, heard, {})  # and a person is told
        assert get_authorization(core).may_act is may_act


# ------------------------------------------------------------------------- floods that are valid


def counted(monkeypatch: pytest.MonkeyPatch, module: Any, name: str) -> list[None]:
    """One entry for each call of a function from now on."""
    calls: list[None] = []
    real: Callable[..., Any] = getattr(module, name)

    def call(*arguments: Any) -> Any:
        calls.append(None)
        return real(*arguments)

    monkeypatch.setattr(module, name, call)
    return calls


@pytest.mark.parametrize("what", ["halt", "revocation"])
def test_what_a_steward_of_one_place_signs_en_masse_costs_little(
    far: Stewards, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    """What changes nobody's rights is learned without weighing all again, and verified once."""
    far.sign(far.delegation("x@far.eu", "eve"), "kay")
    far.tick()
    number = 80
    for n in range(number):
        key = canonical.encode_base64(n.to_bytes(32, "big"))
        halt = what == "halt"
        body = far.order("halt", "x@far.eu") if halt else far.revocation(key, "x@far.eu")
        far.sign(body, "eve")
    weighed = counted(monkeypatch, authorization, "ruling_of")
    opened = counted(monkeypatch, known_module, "open_document")
    far.network.tick("core")
    assert len(weighed) < number / 4
    known = far.signing("kay").load_catalog()
    assert len(known.documents) > number
    assert len(opened) < number * 5


def test_a_revocation_by_the_root_counts_before_those_of_whom_it_names(stewards: Stewards) -> None:
    """AUTH-19: whoever reads all at once takes nothing from a key that the root's took away."""
    name = min(stewards.keys, key=lambda one: stewards.keys[one].key)
    assert name != "kay"  # its documents come before hers by their bytes
    stewards.sign(stewards.delegation("lab.eu", name), "kay")
    gone = stewards.sign(stewards.revocation(stewards.keys[name].key), "kay")
    later = {
        stewards.sign(stewards.revocation(stewards.keys[one].key, "lab.eu"), name)
        for one in ("eve", "fay", "ned", "ola")
    }
    known = stewards.signing("kay").load_catalog()
    assert gone in known.documents
    assert not later & known.documents.keys()


# ------------------------------------------------------------------------------- what is told


def test_a_no_of_whoever_left_is_signed_again(stewards: Stewards) -> None:
    """AUTH-23: a veto stays with those who know it, so newcomers must find one that verifies."""
    stewards.sign(stewards.delegation("lab.eu", "eve"), "kay")
    stewards.sign(decision(stewards, "deny", "lab.eu"), "eve")
    stewards.tick()
    revoke_key(stewards.signing("kay"), stewards.keys["eve"].key, "*", "she left us")
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    stewards.tick()
    assert {
        name: get_vetoed_hashes(peer) for name, peer in stewards.network.peers.items()
    } == dict.fromkeys(("core", "scout", "smith"), frozenset({OF}))


@pytest.mark.parametrize("folder", ["charter", "orders"])
def test_parts_are_not_hidden_behind_a_crowd(stewards: Stewards, folder: str) -> None:
    """LAYOUT-11: what waits for a steward is found among files that only have such names."""
    start = "1.charter.00000000" if folder == "charter" else "0" * 16
    for number in range(steward_documents.MAX_LISTED_NAMES):
        stewards.network.memory.write(f"{folder}/{start}.{number:08x}.sig", b"x")
    kay = stewards.signing("kay")
    stewards.sign(stewards.delegation("lab.eu", "max", "ned", threshold=2), "kay")
    with pytest.raises(WaitingError):
        stewards.signing("max").sign(stewards.charter(scope="lab.eu"))
    assert len(list_pending_rows(stewards.signing("ned"))) == 1
    assert [one.waits_for for one in cosign_pending(stewards.signing("ned"))] == [None]
    sign_halt(kay, "*", "")
    assert set(stewards.tick().values()) == {"paused"}


def test_the_history_does_not_believe_a_withdrawn_key(stewards: Stewards) -> None:
    """What peers refuse is not shown as in force because a former root would have let it."""
    stewards.rotate(("kay", "lee"), 1, "kay")
    stewards.rotate(("kay",), 1, "kay")
    stewards.tick()
    core = stewards.network.peers["core"]
    network = stewards.network
    signed = {
        stewards.sign(stewards.revocation(core.signer.key), "lee"),
        stewards.sign(decision(stewards, "deny", "*"), "lee"),
        stewards.sign(stewards.order("halt"), "lee"),
    }
    stewards.tick()
    assert not signed & homes.get_documents(core).keys()
    rows = read_history(network.memory, network.network, network.clock.wall_ms()).rows
    states = {row["hash"]: row["state"] for row in rows}
    assert [states[digest] for digest in signed] == ["unsure"] * 3
    assert {states[digest] for digest in homes.get_documents(core)} == {"in force", "superseded"}


def test_who_votes_is_not_left_to_a_withdrawn_key(stewards: Stewards) -> None:
    """AUTH-17: of two rosters of one number those decide whose stewards may still name them."""
    number, mine = stewards.last["soma/roster/1", "lab.eu"]
    stewards.sign(stewards.delegation("lab.eu", "eve"), "kay")
    first = next(d for d in stewards.network.signing.archive if (d.type, d.number) == (ROSTER, 1))
    hers = (Member(name="core", keys=(MemberKey(key=stewards.keys["eve"].key),)),)
    same: dict[str, Any] = {"version": number, "prev": first.digest, "members": hers}
    forged = next(
        data
        for at in count()
        if get_path_and_digest(
            data := stewards.sign_to_bytes(stewards.roster(at=at, **same), "eve")
        )[1]
        < mine
    )
    stewards.publish(forged)
    stewards.tick()
    stewards.sign(stewards.revocation(stewards.keys["eve"].key), "kay")
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    stewards.tick()
    for peer in stewards.network.peers.values():
        electors = get_electors(peer, number)
        assert electors is not None
        assert electors.digest == mine


def test_a_steward_sees_also_what_no_version_knows() -> None:
    """ASK-8: who asks may put more into an item than is shown of others; that goes out as well."""
    head = ItemHead(author="core@lab.eu", kind="note", salt="a" * 26, at=1)
    item = canonical.decode(build_item(head, Note(text="hello")).data)
    item["more"] = "first"
    item["body"] |= {"more": "second", "because": "fourth", "files": "fifth"}
    item["attachments"] = [{"sha256": OF, "size": 1, "name": "x", "more": "third"}]
    body = Request(audience="all", item=item, until=5)
    asked = parse_request(body, "0" * 64, "core@lab.eu")
    quoted = "\n".join(_quote_item(asked.item))
    assert all(word in quoted for word in ("hello", "first", "second", "third", "fourth", "fifth"))


def voided(stewards: Stewards) -> list[frozenset[tuple[str, str]]]:
    """Which keys count for nothing where, as each peer has it."""
    peers = stewards.network.peers.values()
    return [
        load_effective_documents(peer.home, stewards.network.network).trust.revoked
        for peer in peers
    ]


def test_a_revoked_steward_revokes_nobody_whoever_reads_it_first(stewards: Stewards) -> None:
    """AUTH-19: also for who read what she signed before he read that she was revoked."""
    network = stewards.network
    stewards.sign(stewards.delegation("lab.eu", "eve"), "kay")
    network.tick("core")
    evil = stewards.revocation(network.peers["core"].signer.key, "lab.eu")
    path = stewards.publish(stewards.sign_to_bytes(evil, "eve"))
    network.tick("core")
    network.memory.remove(path)
    revoked = stewards.revocation(stewards.keys["eve"].key)
    stewards.sign(revoked, "kay")
    stewards.tick()
    stewards.publish(stewards.sign_to_bytes(evil, "eve"))
    stewards.tick()
    stewards.tick()
    assert set(voided(stewards)) == {frozenset({(revoked.key, revoked.scope)})}


@pytest.mark.parametrize("first", ["eve", "fay"])
def test_two_stewards_who_revoke_each_other_are_both_revoked(
    stewards: Stewards, first: str
) -> None:
    """AUTH-19: in whatever order peers hear of it; who is above them makes stewards anew."""
    network = stewards.network
    other = "fay" if first == "eve" else "eve"
    stewards.sign(stewards.delegation("lab.eu", "eve", "fay"), "kay")
    stewards.tick()
    one = stewards.sign_to_bytes(stewards.revocation(stewards.keys[other].key, "lab.eu"), first)
    two = stewards.sign_to_bytes(stewards.revocation(stewards.keys[first].key, "lab.eu"), other)
    path = stewards.publish(one)
    network.tick("core")
    network.memory.remove(path)
    stewards.publish(two)
    network.tick("scout")
    stewards.publish(one)
    stewards.tick()
    stewards.tick()
    both = frozenset((stewards.keys[name].key, "lab.eu") for name in ("eve", "fay"))
    assert set(voided(stewards)) == {both}

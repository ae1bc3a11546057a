"""Attacks on stewards by someone who can write to the shared folder.

The attacker has no key, the key of a former root, or a key delegated for a narrow scope. The tests
check what the honest stewards' commands do and what the peers accept.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from peer.home import effective_documents
from peer.home.effective_documents import load_effective_documents, parse_readable_body
from peer.membership.stewards import catalog as catalog_module
from peer.membership.stewards.decisions import sign_decision
from peer.membership.stewards.delegation import delegate_roles, revoke_key
from peer.trust.approvals.mailbox import _quote_item
from peer.trust.approvals.store import Approval
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.withheld import find_unknown_heads, record_withheld
from soma_protocol import canonical, wire
from soma_protocol.governance.approval import parse_approval
from soma_protocol.governance.documents import (
    DECISION,
    HEAD,
    Decision,
    DocumentHead,
)
from soma_protocol.messages import ItemHead, Note, StewardApproval, build_item
from soma_protocol.signing import sign_envelope
from tests.support import homes
from tests.support.governance.stewards import Stewards, get_path_and_digest
from tests.support.network import DAY_MS, make_network


@pytest.fixture
def stewards() -> Stewards:
    return Stewards(make_network())


def test_steward_and_peers_pick_same_lower_hash_of_two_conflicting_roots(
    stewards: Stewards,
) -> None:
    """ROOT-12."""
    first, second = next(
        pair
        for offset in count(1)
        for pair in [
            [
                stewards.sign_to_bytes(stewards.next_root(("kay",), at=signed_ms), "kay")
                for signed_ms in (offset, 0)
            ]
        ]
        if (pair[0] < pair[1]) != (get_path_and_digest(pair[0]) < get_path_and_digest(pair[1]))
    )
    stewards.publish(first)
    stewards.publish(second)
    stewards.tick()
    lower = min(get_path_and_digest(first)[1], get_path_and_digest(second)[1])
    assert stewards.signing("kay").load_catalog().trust.hash == lower
    assert stewards.get_effective_digest("core", "soma/root/1") == lower


@pytest.mark.parametrize("action", ["delegate", "revoke"])
def test_halt_first_seen_after_its_signer_was_removed_is_not_kept(
    stewards: Stewards, action: str
) -> None:
    """AUTH-24."""
    stewards.rotate(("kay", "lee"), "kay")
    stewards.tick()
    stewards.rotate(("kay",), "kay")  # Lee's key was stolen.
    stewards.tick()
    stewards.sign(stewards.order("halt"), "lee")
    kay = stewards.signing("kay")
    for _ in range(2):  # The second round runs with a filled archive.
        if action == "delegate":
            delegate_roles(kay, "other.eu", {"max": stewards.keys["max"].key}, ["order"])
        else:
            revoke_key(kay, stewards.keys["fay"].key, "*", "")
    assert set(stewards.tick().values()) == {"idle"}


def test_active_halt_is_kept_for_newcomers_when_its_signer_is_revoked(
    stewards: Stewards,
) -> None:
    """AUTH-24."""
    stewards.sign(stewards.delegation("*", "max"), "kay")
    stewards.sign(stewards.order("halt"), "max")
    stewards.tick()
    kay = stewards.signing("kay")
    revoke_key(kay, stewards.keys["max"].key, "*", "")
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    assert set(stewards.tick().values()) == {"paused"}


# Stewards with a narrow scope

REQUEST_HASH = "ab" * 32


@pytest.fixture
def narrow(stewards: Stewards) -> Stewards:
    """Return stewards among whom eve may approve and halt only one peer of another cluster."""
    delegation = stewards.delegation("x@far.eu", "eve", roles=("approval", "order"))
    stewards.sign(delegation, "kay")
    stewards.tick()
    return stewards


def build_decision(
    stewards: Stewards, verdict: str, scope: str, number: int = 0, **overrides: Any
) -> Decision:
    """Build a decision on `REQUEST_HASH`, salted with `number`."""
    salt = canonical.encode_base32(number.to_bytes(16, "big"))
    values = {
        **stewards.common_fields(),
        "decision": verdict,
        "scope": scope,
        "subject": REQUEST_HASH,
        "salt": salt,
    }
    return Decision(**values | overrides)


@pytest.mark.parametrize("good", ["approve", "deny"])
@pytest.mark.parametrize("evil", ["approve", "deny"])
def test_approval_decision_for_another_peer_does_not_override_the_one_for_this_peer(
    narrow: Stewards, good: str, evil: str
) -> None:
    """ASK-1."""
    local_digest = narrow.sign(build_decision(narrow, good, "core@lab.eu"), "kay")
    lower = next(
        digest
        for number in count(1)
        if (digest := narrow.sign(build_decision(narrow, evil, "x@far.eu", number), "eve"))
        < local_digest
    )
    narrow.tick()
    core = narrow.network.peers["core"]
    assert {local_digest, lower} <= homes.get_documents(core).keys()
    decision = get_authorization(core).get_decision(REQUEST_HASH, "core@lab.eu")
    assert decision is not None
    assert (decision.decision, decision.scope) == (good, "core@lab.eu")
    assert get_authorization(core).get_decision(REQUEST_HASH, "scout@lab.eu") is None


def test_latest_expiring_of_several_approvals_applies(narrow: Stewards) -> None:
    """ASK-1."""
    now = narrow.network.clock.wall_ms()
    for number in range(8):
        until = now - 1 + (number == 5) * DAY_MS
        narrow.sign(build_decision(narrow, "approve", "core@lab.eu", number, until=until), "kay")
    narrow.tick()
    decision = get_authorization(narrow.network.peers["core"]).get_decision(
        REQUEST_HASH, "core@lab.eu"
    )
    assert decision is not None
    assert decision.until == now - 1 + DAY_MS


@pytest.mark.parametrize("evil", ["approve", "deny"])
@pytest.mark.parametrize("yes", [True, False])
def test_steward_can_decide_request_despite_decision_for_another_peer(
    narrow: Stewards, evil: str, yes: bool
) -> None:
    """ASK-1."""
    narrow.sign(build_decision(narrow, evil, "x@far.eu"), "eve")
    subject = Approval("id", "item", "id", REQUEST_HASH, decider="steward", sender="core")
    result = sign_decision(
        narrow.signing("kay"), narrow.network.peers["scout"], subject, approve=yes
    )
    assert result
    narrow.tick()
    decision = get_authorization(narrow.network.peers["core"]).get_decision(
        REQUEST_HASH, "core@lab.eu"
    )
    assert decision is not None
    assert decision.decision == ("approve" if yes else "deny")


def test_steward_cannot_pause_peers_outside_own_scope_by_announcing_a_fake_order(
    narrow: Stewards,
) -> None:
    """HALT-7."""
    for scope, signer, may_act in (
        ("x@far.eu", "eve", True),
        ("x@far.eu", "kay", False),
    ):
        core = narrow.network.copy().peers["core"]
        head = DocumentHead(
            network=narrow.network.network,
            document_type="soma/order/1",
            scope=scope,
            number=0,
            hash=canonical.sha256_hex(signer.encode()),
        )
        value = canonical.decode(sign_envelope(HEAD, wire.dump(head), [narrow.keys[signer]]))
        heads = find_unknown_heads(core, [value])
        assert record_withheld(core, heads, {})  # A problem is reported.
        assert get_authorization(core).may_act is may_act


# Floods of valid documents


def count_calls(monkeypatch: pytest.MonkeyPatch, module: Any, name: str) -> list[None]:
    """Patch a function, and return a list that gains one entry per call."""
    calls: list[None] = []
    real: Callable[..., Any] = getattr(module, name)

    def call(*arguments: Any) -> Any:
        calls.append(None)
        return real(*arguments)

    monkeypatch.setattr(module, name, call)
    return calls


@pytest.mark.costly
@pytest.mark.parametrize("kind", ["halt", "revocation"])
def test_flood_of_valid_documents_is_verified_in_linear_work(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    """Documents that do not change trust must not trigger a full recomputation."""
    narrow.sign(narrow.delegation("x@far.eu", "eve"), "kay")
    narrow.tick()
    number = 80
    for index in range(number):
        key = canonical.encode_base64(index.to_bytes(32, "big"))
        halt = kind == "halt"
        body = narrow.order("halt", "x@far.eu") if halt else narrow.revocation(key, "x@far.eu")
        narrow.sign(body, "eve")
    recomputations = count_calls(monkeypatch, effective_documents, "compute_effective_documents")
    verifications = count_calls(monkeypatch, catalog_module, "verify_document")
    narrow.network.tick("core")
    assert len(recomputations) < number / 4
    catalog = narrow.signing("kay").load_catalog()
    assert len(catalog.documents) > number
    assert len(verifications) < number * 5


def test_revocations_signed_by_a_revoked_steward_are_ignored_when_loading_documents(
    stewards: Stewards,
) -> None:
    """AUTH-19."""
    name = min(stewards.keys, key=lambda steward: stewards.keys[steward].key)
    assert name != "kay"  # Its documents sort before kay's.
    stewards.sign(stewards.delegation("lab.eu", name), "kay")
    by_root = stewards.sign(stewards.revocation(stewards.keys[name].key), "kay")
    later = {
        stewards.sign(stewards.revocation(stewards.keys[steward].key, "lab.eu"), name)
        for steward in ("eve", "fay", "ned", "ola")
    }
    catalog = stewards.signing("kay").load_catalog()
    assert by_root in catalog.documents
    assert not later & catalog.documents.keys()


# Removed keys and display


def test_veto_is_kept_for_newcomers_when_its_signer_is_revoked(stewards: Stewards) -> None:
    """AUTH-24."""
    stewards.sign(stewards.delegation("lab.eu", "eve"), "kay")
    stewards.sign(build_decision(stewards, "deny", "lab.eu"), "eve")
    stewards.tick()
    revoke_key(stewards.signing("kay"), stewards.keys["eve"].key, "*", "she left us")
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    stewards.tick()
    for name in ("core", "scout", "smith"):
        stored = homes.list_documents(stewards.network.peers[name], DECISION)
        decisions = [parse_readable_body(Decision, document) for document in stored]
        assert {(entry.decision, entry.scope, entry.subject) for entry in decisions} == {
            ("deny", "lab.eu", REQUEST_HASH)
        }


def test_later_documents_of_a_removed_key_are_rejected(stewards: Stewards) -> None:

    stewards.rotate(("kay", "lee"), "kay")
    stewards.rotate(("kay",), "kay")
    stewards.tick()
    core = stewards.network.peers["core"]
    signed = {
        stewards.sign(stewards.revocation(core.signer.key), "lee"),
        stewards.sign(build_decision(stewards, "deny", "*"), "lee"),
        stewards.sign(stewards.order("halt"), "lee"),
    }
    stewards.tick()
    assert not signed & homes.get_documents(core).keys()


def test_request_preview_shows_unknown_fields_of_the_item() -> None:
    """The requester could otherwise smuggle data past the steward (ASK-8)."""
    head = ItemHead(author="core@lab.eu", kind="note", salt="a" * 26, at=1)
    item = canonical.decode(build_item(head, Note(text="hello")).data)
    item["more"] = "first"
    item["body"] |= {"more": "second", "reason": "fourth", "files": "fifth"}
    item["attachments"] = [{"sha256": REQUEST_HASH, "size": 1, "name": "x", "more": "third"}]
    body = StewardApproval(audience="all", item=item, until=5)
    request = parse_approval(body, "0" * 64, "core@lab.eu")
    quoted = _quote_item(request.item)
    assert all(word in quoted for word in ("hello", "first", "second", "third", "fourth", "fifth"))


def list_revoked_by_peer(stewards: Stewards) -> list[frozenset[tuple[str, str]]]:
    """Return the revoked keys and scopes according to each peer."""
    peers = stewards.network.peers.values()
    return [
        load_effective_documents(peer.home, stewards.network.network).trust.revoked
        for peer in peers
    ]


def test_revocation_signed_by_revoked_steward_is_void_in_any_arrival_order(
    stewards: Stewards,
) -> None:
    """AUTH-19."""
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
    assert set(list_revoked_by_peer(stewards)) == {frozenset({(revoked.key, revoked.scope)})}


@pytest.mark.parametrize("first", ["eve", "fay"])
def test_mutual_revocation_revokes_both_stewards_in_any_arrival_order(
    stewards: Stewards, first: str
) -> None:
    """AUTH-19."""
    network = stewards.network
    other = "fay" if first == "eve" else "eve"
    stewards.sign(stewards.delegation("lab.eu", "eve", "fay"), "kay")
    stewards.tick()
    revocation = stewards.sign_to_bytes(
        stewards.revocation(stewards.keys[other].key, "lab.eu"), first
    )
    counter_revocation = stewards.sign_to_bytes(
        stewards.revocation(stewards.keys[first].key, "lab.eu"), other
    )
    path = stewards.publish(revocation)
    network.tick("core")
    network.memory.remove(path)
    stewards.publish(counter_revocation)
    network.tick("scout")
    stewards.publish(revocation)
    stewards.tick()
    stewards.tick()
    both = frozenset((stewards.keys[name].key, "lab.eu") for name in ("eve", "fay"))
    assert set(list_revoked_by_peer(stewards)) == {both}

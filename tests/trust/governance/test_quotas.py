"""Tests for the quota that stops a delegated steward from flooding others with valid documents.

Eve may halt one peer. Every document here is correctly signed, so signature checks cannot help.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from peer.membership.stewards.delegation import delegate_roles, revoke_key
from peer.membership.stewards.halts import sign_halt, sign_resume
from peer.trust.governance import quotas, withheld
from peer.trust.governance.authorization import get_authorization
from peer.trust.governance.withheld import find_unknown_heads, record_withheld
from soma_protocol import canonical, wire
from soma_protocol.cache import enable_cache
from soma_protocol.governance.documents import (
    HEAD,
    ORDER,
    Decision,
    DocumentHead,
    Role,
    Rule,
)
from soma_protocol.governance.trust import ROLES, StewardBody, get_document_scope
from soma_protocol.governance.verify import StewardDocument
from soma_protocol.messages import Insight
from soma_protocol.signing import pre_auth_encode, sign_envelope
from soma_registry import layout, steward_documents
from tests.support import homes
from tests.support.editable_share import EditableShare
from tests.support.governance.stewards import Stewards
from tests.support.network import make_network

MANY = steward_documents.MAX_LISTED_NAMES + 4
CORE = "core@lab.eu"


@pytest.fixture
def delegated() -> Stewards:
    """Return stewards among whom eve may halt and resume one peer."""
    stewards = Stewards(make_network())
    stewards.sign(stewards.delegation(CORE, "eve", roles=("order",)), "kay")
    stewards.tick()
    return stewards


def sign_padded(stewards: Stewards, body: StewardBody, signer: str, size: int) -> bytes:
    """Sign a document that is padded to `size` bytes with an unknown field."""
    value = wire.dump(body) | {"more": "x" * size}
    digest = canonical.sha256_hex(pre_auth_encode(body.type, canonical.encode(value)))
    head = DocumentHead(
        network=stewards.network.network,
        document_type=body.type,
        scope=get_document_scope(body),
        number=0,
        hash=digest,
    )
    signers = [stewards.keys[signer]]
    signed_head = canonical.decode(sign_envelope(HEAD, wire.dump(head), signers))
    return sign_envelope(body.type, value, signers, rest={"head": signed_head})


def sign_halts(stewards: Stewards, count: int, signer: str = "eve", scope: str = CORE) -> None:
    """Sign and publish `count` halts."""
    for _ in range(count):
        stewards.sign(stewards.order("halt", scope), signer)


def count_order_files(stewards: Stewards) -> int:
    """Return the number of files in orders/."""
    return len(stewards.network.memory.get_folder_nodes(layout.ORDERS))


# Stewards' commands


@pytest.fixture(scope="module")
def flooded() -> Stewards:
    """Return stewards with more valid halts than one listing returns, shared by several tests."""
    stewards = Stewards(make_network())
    stewards.sign(stewards.delegation(CORE, "eve", roles=("order",)), "kay")
    sign_halts(stewards, MANY)
    return stewards


@pytest.mark.integration
@pytest.mark.parametrize(
    "action",
    ["halt", pytest.param("charter", marks=pytest.mark.slow)],
)
def test_flood_from_one_steward_does_not_block_others_from_signing(
    flooded: Stewards, action: str
) -> None:
    """HALT-9."""
    kay = flooded.signing("kay")
    before = count_order_files(flooded)
    if action == "halt":
        sign_halt(kay, "*", "")
        assert count_order_files(flooded) == before + 1
    else:
        signed = kay.sign(flooded.charter())
        effective = flooded.signing("lee").load_catalog().get_effective(signed.type, "*")
        assert effective is not None
        assert effective.data == signed.data  # Lee has no key with which to decrypt the body.


@pytest.mark.slow
def test_new_steward_loads_every_valid_document_even_during_a_flood(flooded: Stewards) -> None:
    """HALT-9."""
    assert len(flooded.signing("lee").load_catalog().documents) >= MANY


def list_orders_by_kay(stewards: Stewards) -> list[StewardDocument]:
    """Return the orders in the shared folder that kay has signed."""
    orders = stewards.signing("kay").list_documents(ORDER)
    return [order for order in orders if stewards.keys["kay"].key in order.keys]


@pytest.mark.integration
def test_flood_of_halts_by_revoked_steward_ends_with_one_resume_and_does_not_return(
    delegated: Stewards,
) -> None:
    """HALT-1, AUTH-9."""
    sign_halts(delegated, 300)
    assert delegated.tick() == {"core": "paused", "scout": "idle"}
    revoke_key(delegated.signing("kay"), delegated.keys["eve"].key, "*", "")
    assert len(list_orders_by_kay(delegated)) == 1, "exactly one halt must be signed again"
    assert delegated.tick() == {"core": "paused", "scout": "idle"}
    sign_resume(delegated.signing("kay"), "*")
    assert delegated.tick() == {"core": "idle", "scout": "idle"}
    delegated.network.memory.get_folder_nodes(layout.ORDERS).clear()
    for _ in range(3):
        assert delegated.tick() == {"core": "idle", "scout": "idle"}
    assert count_order_files(delegated) < 12, "orphaned orders must not be restored"


def test_revoking_a_steward_signs_one_halt_again_for_each_scope(
    delegated: Stewards,
) -> None:
    """AUTH-24."""
    stewards = delegated
    stewards.sign(stewards.delegation("lab.eu", "max"), "kay")
    for scope in ("scout@lab.eu", "scout@lab.eu", CORE):
        stewards.sign(stewards.order("halt", scope), "max")
    kay = stewards.signing("kay")
    kay.archive_effective(kay.load_catalog())
    revoke_key(kay, stewards.keys["max"].key, "*", "")
    assert sorted(order.scope for order in list_orders_by_kay(stewards)) == [CORE, "scout@lab.eu"]


@pytest.mark.parametrize("stolen", [True, False])
def test_resume_order_stays_valid_if_signers_delegation_ends_but_not_if_key_is_stolen(
    delegated: Stewards, stolen: bool
) -> None:
    """HALT-1, AUTH-19, AUTH-24."""
    digest = delegated.sign(delegated.order("halt", CORE), "kay")
    for _ in range(3):
        delegated.sign(delegated.order("resume", CORE, lifts=(digest,)), "eve")
    assert delegated.tick()["core"] == "idle"
    if stolen:
        revoke_key(delegated.signing("kay"), delegated.keys["eve"].key, "*", "")
    else:
        delegate_roles(delegated.signing("kay"), CORE, {}, ())
    assert delegated.tick()["core"] == ("paused" if stolen else "idle")


# Memory use


@contextmanager
def assert_peak_memory(mib: int) -> Iterator[None]:
    """Assert that the block's peak memory use stays below `mib` MiB."""
    tracemalloc.start()
    try:
        with enable_cache(1):  # The tests' memoization must not count.
            yield
        assert tracemalloc.get_traced_memory()[1] < mib << 20
    finally:
        tracemalloc.stop()


@pytest.mark.slow
def test_catalog_of_large_documents_loads_in_bounded_memory(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The 64 documents of nearly 1 MiB each exceed the memory limit together (HALT-9)."""
    real = EditableShare.read

    def read(self: EditableShare, path: str, bytes_max: int) -> bytes:
        return bytes(bytearray(real(self, path, bytes_max)))  # Allocate, like a real drive.

    monkeypatch.setattr(EditableShare, "read", read)
    for _ in range(64):
        delegated.publish(sign_padded(delegated, delegated.order("halt", CORE), "eve", 1_000_000))
    kay = delegated.signing("kay")
    with assert_peak_memory(48):
        catalog = kay.load_catalog()
        assert len(catalog.documents) > 64
        assert sum(1 for _ in catalog.documents.values()) == len(catalog.documents)
        sign_halt(kay, "*", "")


# Storage in peers' homes


def count_unversioned(stewards: Stewards, name: str) -> int:
    """Return how many orders, decisions and revocations a peer has stored."""
    documents = homes.get_documents(stewards.network.peers[name]).values()
    return sum(document.type in quotas.UNVERSIONED_TYPES for document in documents)


def count_stored_orders(stewards: Stewards, name: str) -> int:
    """Return how many orders a peer has stored."""
    documents = homes.get_documents(stewards.network.peers[name]).values()
    return sum(document.type == ORDER for document in documents)


@pytest.mark.integration
@pytest.mark.parametrize("size", [0, 300_000])
def test_orders_over_quota_are_quarantined_with_one_problem(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """AUTH-26."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 20)
    for _ in range(60 if not size else 12):
        delegated.publish(sign_padded(delegated, delegated.order("halt", CORE), "eve", size))
    for _ in range(3):
        assert delegated.tick() == {"core": "paused", "scout": "idle"}
    limit = 20 if not size else 4
    assert count_unversioned(delegated, "core") == count_unversioned(delegated, "scout") == limit
    assert delegated.network.problem_keys("scout") == ["document_quota"]
    entries = homes.list_quarantined(delegated.network.peers["scout"])
    assert {entry.rule for entry in entries} == {"AUTH-26"}
    assert entries[0].reason.startswith("eve ")


@pytest.mark.integration
def test_steward_over_quota_can_still_halt_and_resume_a_peer(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-1, AUTH-26."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 8)
    scope = "lab.eu"
    delegated.sign(delegated.delegation(scope, "max", roles=("order",)), "kay")
    for _ in range(30):
        delegated.sign(delegated.order("halt", "scout@lab.eu"), "max")
    assert delegated.tick() == {"core": "idle", "scout": "paused"}
    for _ in range(3):
        digest = delegated.sign(delegated.order("halt", CORE), "max")
        assert delegated.tick() == {"core": "paused", "scout": "paused"}
        delegated.sign(delegated.order("resume", CORE, lifts=(digest,)), "max")
        assert delegated.tick() == {"core": "idle", "scout": "paused"}


@pytest.mark.integration
def test_halt_beyond_stewards_document_quota_applies_once_earlier_halts_are_lifted(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-1, AUTH-26."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 8)
    digests = [delegated.sign(delegated.order("halt", CORE), "eve") for _ in range(30)]
    assert delegated.tick()["core"] == "paused"
    stored = homes.get_documents(delegated.network.peers["core"]).keys() & set(digests)
    assert len(stored) == 8
    delegated.sign(delegated.order("resume", CORE, lifts=tuple(stored)), "kay")
    assert delegated.tick()["core"] == "paused"
    assert count_stored_orders(delegated, "core") == 10, "one resume and one halt more"
    delegated.sign(delegated.order("resume", CORE, lifts=tuple(digests)), "kay")
    assert delegated.tick()["core"] == "idle"
    assert delegated.tick()["core"] == "idle"


@pytest.mark.integration
def test_pause_orders_beyond_stewards_document_quota_are_applied_one_at_a_time(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-10, AUTH-26."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 4)
    for _ in range(12):
        delegated.sign(delegated.order("pause", CORE, duration_ms=1_500_000), "eve")
    states = [delegated.tick()["core"] for _ in range(40)]
    assert states[0] == "paused"
    assert states[-1] == "idle"
    assert states.count("paused") <= 3 * 12
    assert count_unversioned(delegated, "core") == 12, "every pause must eventually be stored"


def test_document_skipped_for_exceeding_stewards_quota_is_not_reported_as_withheld(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-11, AUTH-26."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 4)
    sign_halts(delegated, 4)
    delegated.network.tick("core")
    sign_halts(delegated, 8)
    assert delegated.tick() == {"core": "paused", "scout": "idle"}
    for _ in range(3):
        assert delegated.tick() == {"core": "paused", "scout": "idle"}
    assert delegated.network.problem_keys("scout") == ["document_quota"]
    assert not homes.list_withheld(delegated.network.peers["scout"])


@pytest.mark.integration
def test_revocation_beyond_stewards_document_quota_is_stored_once_it_affects_a_member(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-19, AUTH-26."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 8)
    delegated.sign(delegated.delegation("lab.eu", "max"), "kay")
    for index in range(30):
        delegated.sign(
            delegated.revocation(canonical.encode_base64(index.to_bytes(32, "big")), "lab.eu"),
            "max",
        )
    delegated.tick()
    smith = delegated.network.add_peer("smith").signer.key
    late = delegated.sign(delegated.revocation(smith, "lab.eu"), "max")
    delegated.tick()
    assert count_unversioned(delegated, "core") == 8
    assert late not in homes.get_documents(delegated.network.peers["core"])
    delegated.sign(delegated.roster("smith"), "kay")
    assert delegated.tick()["smith"] == "paused"
    assert late in homes.get_documents(delegated.network.peers["core"])
    immediate = delegated.sign(
        delegated.revocation(delegated.network.peers["scout"].signer.key, "lab.eu"), "max"
    )
    assert delegated.tick()["scout"] == "paused"
    assert immediate in homes.get_documents(delegated.network.peers["core"])


def test_steward_over_quota_can_still_approve_open_request(
    delegated: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A steward who approves something daily exceeds the quota within a year (AUTH-26)."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 4)
    network = delegated.network
    network.sign_charter(Rule(effect="publish", kind="insight", verdict="approve"))
    delegated.sign(delegated.delegation("lab.eu", "max", roles=("approval",)), "kay")
    network.run_rounds()
    network.send("core", "all", Insight(text="copper conducts"))
    (request,) = homes.list_open_approvals(network.peers["core"])

    def approve(request_hash: str) -> None:
        salt = canonical.encode_base32(network.entropy.random_bytes(16))
        fields = {
            **delegated.common_fields(),
            "decision": "approve",
            "scope": CORE,
            "subject": request_hash,
            "salt": salt,
        }
        delegated.sign(Decision(**fields), "max")

    for number in range(12):
        approve(f"{number:064x}")
    for _ in range(3):
        approve(request.digest)
    delegated.tick()
    assert not homes.list_open_approvals(network.peers["core"])
    assert count_unversioned(delegated, "core") <= 5, "only one approval may exceed the quota"


@pytest.mark.parametrize(("scope", "limit"), [("*", 12), ("lab.eu", 4)])
def test_only_network_wide_root_stewards_are_exempt_from_quota(
    monkeypatch: pytest.MonkeyPatch, scope: str, limit: int
) -> None:
    """AUTH-26."""
    monkeypatch.setattr(quotas, "MAX_DOCUMENTS_PER_STEWARD", 4)
    stewards = Stewards(make_network())
    roles = [Role(role=role, keys=(stewards.keys["kay"].key,)) for role in ROLES]
    roles[ROLES.index("order")] = Role(role="order", scope=scope, keys=(stewards.keys["max"].key,))
    stewards.rotate(("kay", "max"), "kay", roles=tuple(roles))
    stewards.tick()
    sign_halts(stewards, 12, "max", "scout@lab.eu")
    stewards.tick()
    assert count_unversioned(stewards, "core") == limit


# Withheld documents


def announce_heads(stewards: Stewards, name: str, heads: list[dict[str, Any]]) -> list[str]:
    """Present heads to a peer as if from a heartbeat, and return the problems reported."""
    peer = stewards.network.peers[name]
    return record_withheld(peer, find_unknown_heads(peer, heads), {})


def sign_fake_head(
    stewards: Stewards, signer: str, scope: str, number: int, type_: Any = ORDER
) -> dict[str, Any]:
    """Sign the head of a document that does not exist."""
    body = DocumentHead(
        network=stewards.network.network,
        document_type=type_,
        scope=scope,
        number=0 if type_ == ORDER else number,
        hash=canonical.sha256_hex(f"{signer} {scope} {number}".encode()),
    )
    value = canonical.decode(sign_envelope(HEAD, wire.dump(body), [stewards.keys[signer]]))
    assert isinstance(value, dict)
    return value


def count_withheld(stewards: Stewards, name: str) -> int:
    """Return how many documents a peer records as withheld."""
    return len(homes.list_withheld(stewards.network.peers[name]))


@pytest.mark.integration
@pytest.mark.parametrize("type_", [ORDER, "soma/charter/1"])
def test_peer_tracks_a_limited_number_of_announced_but_missing_documents_per_steward(
    delegated: Stewards, type_: str
) -> None:
    """AUTH-11."""
    delegated.sign(delegated.delegation("far.eu", "max"), "kay")
    delegated.tick()
    limit = withheld.MAX_WITHHELD_PER_STEWARD // 2
    for start in range(0, 192, 64):
        heads = [
            sign_fake_head(delegated, "max", f"x{index}@far.eu", index, type_)
            for index in range(start, start + 64)
        ]
        problems = announce_heads(delegated, "core", heads)
        assert len(problems) == (limit + 1 if not start else 0)
    assert count_withheld(delegated, "core") == limit
    assert len(delegated.network.problem_keys("core")) == limit + 1
    announce_heads(delegated, "core", [sign_fake_head(delegated, "eve", CORE, 1)])
    assert count_withheld(delegated, "core") == limit + 1, "other stewards' heads must be stored"
    revoke_key(delegated.signing("kay"), delegated.keys["max"].key, "*", "")
    delegated.tick()
    assert count_withheld(delegated, "core") == 1
    assert len(delegated.network.problem_keys("core")) == 1


def test_announced_but_missing_halt_pauses_its_target_despite_flood_of_fake_ones(
    delegated: Stewards,
) -> None:
    """HALT-7, AUTH-11."""
    delegated.sign(delegated.delegation("lab.eu", "max"), "kay")
    delegated.tick()
    peer = delegated.network.peers["core"]
    announce_heads(
        delegated,
        "core",
        [sign_fake_head(delegated, "max", "scout@lab.eu", index) for index in range(40)],
    )
    assert get_authorization(peer).may_act
    order = delegated.order("halt", CORE)
    data = delegated.sign_to_bytes(order, "max")
    announce_heads(delegated, "core", [canonical.decode(data)["head"]])
    assert not get_authorization(peer).may_act
    announce_heads(
        delegated, "core", [sign_fake_head(delegated, "max", CORE, index) for index in range(40)]
    )
    assert count_withheld(delegated, "core") == withheld.MAX_WITHHELD_PER_STEWARD
    assert not get_authorization(peer).may_act


@pytest.mark.parametrize("may_act", [False, True])
def test_missing_order_for_another_cluster_pauses_peer_only_if_signer_may_halt_it(
    may_act: bool,
) -> None:
    """HALT-7."""
    stewards = Stewards(make_network())
    roles = [Role(role=role, keys=(stewards.keys["kay"].key,)) for role in ROLES]
    roles.append(Role(role="order", scope="far.eu", keys=(stewards.keys["max"].key,)))
    roles.append(Role(role="order", scope="lab.eu", keys=(stewards.keys["max"].key,)))
    if may_act:
        roles.pop()
    stewards.rotate(("kay", "max"), "kay", roles=tuple(roles))
    stewards.tick()
    announce_heads(stewards, "core", [sign_fake_head(stewards, "max", "x@far.eu", 1)])
    assert get_authorization(stewards.network.peers["core"]).may_act is may_act

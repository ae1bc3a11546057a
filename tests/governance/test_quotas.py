"""One steward of one place signs without end what is valid: he locks nobody out, nor fills a home.

Eve may halt one peer. Everything here verifies, so no check of signatures helps.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from peer.governance import quotas, withheld
from peer.governance.authorization import get_authorization
from peer.governance.withheld import find_unknown_heads, record_withheld
from peer.stewards.cosigning import cosign_pending, list_pending_rows
from peer.stewards.delegation import delegate_roles, revoke_key
from peer.stewards.halts import sign_halt, sign_resume
from soma_protocol import canonical, wire
from soma_protocol.cache import enable_cache
from soma_protocol.errors import WaitingError
from soma_protocol.governance.documents import (
    HEAD,
    ORDER,
    Decision,
    DocumentHead,
    Order,
    Role,
    Rule,
)
from soma_protocol.governance.trust import ROLES, StewardBody, get_document_scope
from soma_protocol.governance.verify import verify_partial_document
from soma_protocol.messages import Insight
from soma_protocol.signing import pre_auth_encode, sign_envelope
from soma_registry import layout, steward_documents
from soma_registry.memory import MemoryShare
from tests.support import homes
from tests.support.network import make_network
from tests.support.stewards import Stewards

MANY = steward_documents.MAX_LISTED_NAMES + 4
MINE = "core@lab.eu"


@pytest.fixture
def narrow() -> Stewards:
    """Eve may halt one peer, and let it go."""
    stewards = Stewards(make_network())
    stewards.sign(stewards.delegation(MINE, "eve", roles=("order",)), "kay")
    stewards.tick()
    return stewards


def padded(stewards: Stewards, body: StewardBody, by: str, size: int) -> bytes:
    """A document with a member that no version knows, so that it is as large as one may be."""
    value = wire.dump(body) | {"more": "x" * size}
    digest = canonical.sha256_hex(pre_auth_encode(body.type, canonical.encode(value)))
    head = DocumentHead(
        network=stewards.network.network,
        of=body.type,
        scope=get_document_scope(body),
        number=0,
        hash=digest,
    )
    signers = [stewards.keys[by]]
    encrypted = canonical.decode(sign_envelope(HEAD, wire.dump(head), signers))
    return sign_envelope(body.type, value, signers, rest={"head": encrypted})


def halts(stewards: Stewards, count: int, by: str = "eve", scope: str = MINE) -> None:
    for _ in range(count):
        stewards.sign(stewards.order("halt", scope), by)


def files(stewards: Stewards) -> int:
    return len(stewards.network.memory.get_folder_nodes(layout.ORDERS))


# ----------------------------------------------------------------------------- people who sign


@pytest.fixture(scope="module")
def crowded() -> Stewards:
    """As many valid halts as no listing of old would take; they are not changed by tests."""
    stewards = Stewards(make_network())
    stewards.sign(stewards.delegation(MINE, "eve", roles=("order",)), "kay")
    halts(stewards, MANY)
    return stewards


@pytest.mark.parametrize(
    "act",
    [
        "halt",
        *(
            pytest.param(act, marks=pytest.mark.slow)
            for act in ("charter", "charter sign", "waiting")
        ),
    ],
)
def test_a_crowd_of_one_steward_keeps_no_other_from_signing(crowded: Stewards, act: str) -> None:
    """HALT-9: who must have seen all reads all."""
    kay = crowded.signing("kay")
    before = files(crowded)
    if act == "halt":
        sign_halt(kay, "*", "")
        assert files(crowded) == before + 1
    elif act == "charter":
        signed = kay.sign(crowded.charter())
        assert crowded.signing("lee").load_catalog().get_effective(signed.type, "*") == signed
    else:
        look: Any = cosign_pending if act == "charter sign" else list_pending_rows
        assert not look(kay)


@pytest.mark.slow
def test_who_joins_sees_all(crowded: Stewards) -> None:
    """HALT-9: also without a home that knows anything."""
    assert len(crowded.signing("lee").load_catalog().documents) >= MANY


def test_a_revoked_crowd_is_lifted_and_stays_away(narrow: Stewards) -> None:
    """HALT-1, AUTH-9: one halt of each place is signed again, and a resume ends them all."""
    halts(narrow, 300)
    assert narrow.tick() == {"core": "paused", "scout": "idle"}
    revoke_key(narrow.signing("kay"), narrow.keys["eve"].key, "*", "")
    orders = narrow.signing("kay").list_documents(ORDER)
    kays = [one for one in orders if narrow.keys["kay"].key in one.keys]
    assert len(kays) == 1, "newcomers must know of a halt, and one is enough"
    assert narrow.tick() == {"core": "paused", "scout": "idle"}
    sign_resume(narrow.signing("kay"), "*")
    assert narrow.tick() == {"core": "idle", "scout": "idle"}
    narrow.network.memory.get_folder_nodes(layout.ORDERS).clear()
    for _ in range(3):
        assert narrow.tick() == {"core": "idle", "scout": "idle"}
    assert files(narrow) < 12, "what only a revoked key has signed is put back no more"


def test_a_halt_for_more_is_signed_again_beside_one_for_less(narrow: Stewards) -> None:
    """AUTH-23: one of each place, but for those that another one covers; of pauses the longest."""
    stewards = narrow
    stewards.sign(stewards.delegation("lab.eu", "max"), "kay")
    for scope in ("scout@lab.eu", "scout@lab.eu", MINE):
        stewards.sign(stewards.order("halt", scope), "max")
    for ms in (1_000, 9_000_000, 2_000):
        stewards.sign(stewards.order("pause", "lab.eu", ms=ms), "max")
    stewards.sign(stewards.order("pause", MINE, ms=8_000_000), "max")
    kay = stewards.signing("kay")
    kay.archive_effective(kay.load_catalog())
    revoke_key(kay, stewards.keys["max"].key, "*", "")
    hers = frozenset((stewards.keys["kay"].key,))
    again = [d.body for d in stewards.signing("kay").list_documents(ORDER) if d.keys == hers]
    said = [(one.order, one.scope, one.ms) for one in again if isinstance(one, Order)]
    assert sorted(said, key=str) == [
        ("halt", MINE, None),
        ("halt", "scout@lab.eu", None),
        ("pause", "lab.eu", 9_000_000),
    ]


@pytest.mark.parametrize("stolen", [True, False])
def test_a_resume_that_somebody_lives_by_is_signed_again(narrow: Stewards, stolen: bool) -> None:
    """HALT-1, AUTH-19, AUTH-24: else who was let go would halt again; as he does after a theft."""
    digest = narrow.sign(narrow.order("halt", MINE), "kay")
    for _ in range(3):
        narrow.sign(narrow.order("resume", MINE, lifts=(digest,)), "eve")
    assert narrow.tick()["core"] == "idle"
    if stolen:
        revoke_key(narrow.signing("kay"), narrow.keys["eve"].key, "*", "")
    else:
        delegate_roles(narrow.signing("kay"), MINE, {}, ())
    assert narrow.tick()["core"] == ("paused" if stolen else "idle")
    again = [
        d for d in narrow.signing("kay").list_documents(ORDER) if narrow.keys["kay"].key in d.keys
    ]
    assert len(again) == (1 if stolen else 2), "the halt, and one resume that was no thief's"


def test_parts_of_one_steward_hide_none_of_others(narrow: Stewards) -> None:
    """LAYOUT-11, AUTH-26: who floods what waits hides what that key signed alone."""
    narrow.sign(narrow.delegation("a.eu", "eve", "fay", threshold=2), "kay")
    narrow.sign(narrow.delegation("b.eu", "fay", "max", threshold=2), "kay")
    trust = narrow.signing("kay").load_catalog().trust
    for number in range(1, quotas.MAX_DOCUMENTS_PER_STEWARD + 40):
        values: dict[str, Any] = {"version": number, "prev": None if number == 1 else "ab" * 32}
        data = narrow.sign_to_bytes(narrow.charter(scope="a.eu", **values), "eve")
        steward_documents.publish_partial_document(
            narrow.network.memory, verify_partial_document(data, trust)
        )
    with pytest.raises(WaitingError):
        narrow.signing("fay").sign(narrow.charter(scope="b.eu"))
    assert [one.document.scope for one in cosign_pending(narrow.signing("max"))] == ["b.eu"]


# ------------------------------------------------------------------------------------- memory


@contextmanager
def at_most(mib: int) -> Iterator[None]:
    """Whatever is done in here takes no more memory at any time."""
    tracemalloc.start()
    try:
        with enable_cache(1):  # what tests remember for speed is not the product's
            yield
        assert tracemalloc.get_traced_memory()[1] < mib << 20
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("suffix", ["json", "sig"])
def test_large_documents_are_read_in_bounded_memory(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch, suffix: str
) -> None:
    """HALT-9: 64 of nearly 1 MiB each, which together are more than is ever held."""
    real = MemoryShare.read

    def read(self: MemoryShare, path: str, bytes_max: int) -> bytes:
        return bytes(bytearray(real(self, path, bytes_max)))  # as a drive, which makes new bytes

    monkeypatch.setattr(MemoryShare, "read", read)
    for _ in range(64):
        path = narrow.publish(padded(narrow, narrow.order("halt", MINE), "eve", 1_000_000))
        if suffix == "sig":
            nodes = narrow.network.memory.get_folder_nodes(layout.ORDERS)
            name = path.rpartition("/")[2]
            nodes[name.replace("json", "01234567.sig")] = nodes.pop(name)
    kay = narrow.signing("kay")
    with at_most(48):
        known = kay.load_catalog()
        assert not known.incomplete
        assert len(known.documents) > 64 * (suffix == "json")
        assert sum(1 for _ in known.documents.values()) == len(known.documents)
        sign_halt(kay, "*", "")


# --------------------------------------------------------------------------------------- homes


def kept(stewards: Stewards, name: str) -> int:
    """How many orders, decisions and revocations a home keeps."""
    documents = homes.get_documents(stewards.network.peers[name]).values()
    return sum(one.type in quotas.UNVERSIONED_TYPES for one in documents)


def held_halts(stewards: Stewards, name: str) -> int:
    documents = homes.get_documents(stewards.network.peers[name]).values()
    return sum(one.type == ORDER for one in documents)


@pytest.mark.parametrize("size", [0, 300_000])
def test_a_home_keeps_a_bounded_crowd(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    """AUTH-26: who is halted stays so, in every home; a person is told once and can see what."""
    monkeypatch.setattr(quotas, "documents_max", 20)
    for _ in range(60 if not size else 12):
        narrow.publish(padded(narrow, narrow.order("halt", MINE), "eve", size))
    for _ in range(3):
        assert narrow.tick() == {"core": "paused", "scout": "idle"}
    most = 20 if not size else 4
    assert kept(narrow, "core") == kept(narrow, "scout") == most
    assert narrow.network.notice_keys("scout") == ["left-out"]
    entries = homes.list_quarantined(narrow.network.peers["scout"])
    assert {one.rule for one in entries} == {"AUTH-26"}
    assert entries[0].reason.startswith("eve signed")


def test_no_crowd_of_his_own_keeps_a_steward_from_halting(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-1, AUTH-26: any one steward in scope can halt, let go and halt again."""
    monkeypatch.setattr(quotas, "documents_max", 8)
    scope = "lab.eu"
    narrow.sign(narrow.delegation(scope, "max", roles=("order",)), "kay")
    for _ in range(30):
        narrow.sign(narrow.order("halt", "scout@lab.eu"), "max")
    assert narrow.tick() == {"core": "idle", "scout": "paused"}
    for _ in range(3):
        digest = narrow.sign(narrow.order("halt", MINE), "max")
        assert narrow.tick() == {"core": "paused", "scout": "paused"}
        narrow.sign(narrow.order("resume", MINE, lifts=(digest,)), "max")
        assert narrow.tick() == {"core": "idle", "scout": "paused"}


def test_whom_a_crowd_halts_nobody_frees_but_by_lifting_all(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-2, AUTH-26: what was left out halts as soon as what was kept is lifted."""
    monkeypatch.setattr(quotas, "documents_max", 8)
    digests = [narrow.sign(narrow.order("halt", MINE), "eve") for _ in range(30)]
    assert narrow.tick()["core"] == "paused"
    held = homes.get_documents(narrow.network.peers["core"]).keys() & set(digests)
    assert len(held) == 8
    narrow.sign(narrow.order("resume", MINE, lifts=tuple(held)), "kay")
    assert narrow.tick()["core"] == "paused"
    assert held_halts(narrow, "core") == 10, "one resume and one halt more"
    narrow.sign(narrow.order("resume", MINE, lifts=tuple(digests)), "kay")
    assert narrow.tick()["core"] == "idle"
    assert narrow.tick()["core"] == "idle"


def test_a_pause_that_was_left_out_comes_when_its_turn_is(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """HALT-10, AUTH-26: of a crowd of pauses one at a time is kept beyond the bound."""
    monkeypatch.setattr(quotas, "documents_max", 4)
    for _ in range(12):
        narrow.sign(narrow.order("pause", MINE, ms=1_500_000), "eve")
    states = [narrow.tick()["core"] for _ in range(40)]
    assert states[0] == "paused"
    assert states[-1] == "idle"
    assert states.count("paused") <= 3 * 12
    assert kept(narrow, "core") == 12, "each had its time, and no two that were more than needed"


def test_the_head_of_what_was_left_out_hides_nothing(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-11, AUTH-26: a neighbour that keeps others of the crowd tells of no hidden order."""
    monkeypatch.setattr(quotas, "documents_max", 4)
    halts(narrow, 4)
    narrow.network.tick("core")
    halts(narrow, 8)
    assert narrow.tick() == {"core": "paused", "scout": "idle"}
    for _ in range(3):
        assert narrow.tick() == {"core": "paused", "scout": "idle"}
    assert narrow.network.notice_keys("scout") == ["left-out"]
    assert not homes.list_withheld(narrow.network.peers["scout"])


def test_revocations_without_end_are_left_out_until_they_matter(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-19, AUTH-26: one of a key that somebody has counts at once, or when he gets it."""
    monkeypatch.setattr(quotas, "documents_max", 8)
    narrow.sign(narrow.delegation("lab.eu", "max"), "kay")
    for n in range(30):
        narrow.sign(
            narrow.revocation(canonical.encode_base64(n.to_bytes(32, "big")), "lab.eu"), "max"
        )
    narrow.tick()
    smith = narrow.network.add_peer("smith").signer.key
    late = narrow.sign(narrow.revocation(smith, "lab.eu"), "max")
    narrow.tick()
    assert kept(narrow, "core") == 8
    assert late not in homes.get_documents(narrow.network.peers["core"])
    narrow.sign(narrow.roster("smith"), "kay")
    assert narrow.tick()["smith"] == "paused"
    assert late in homes.get_documents(narrow.network.peers["core"])
    now = narrow.sign(narrow.revocation(narrow.network.peers["scout"].signer.key, "lab.eu"), "max")
    assert narrow.tick()["scout"] == "paused"
    assert now in homes.get_documents(narrow.network.peers["core"])


def test_who_used_up_a_quota_can_still_approve_what_somebody_waits_for(
    narrow: Stewards, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AUTH-26: whoever approves something each day signs more than a quota in a year."""
    monkeypatch.setattr(quotas, "documents_max", 4)
    network = narrow.network
    network.sign_charter(Rule(effect="publish", kind="insight", verdict="approve"))
    narrow.sign(narrow.delegation("lab.eu", "max", roles=("approval",)), "kay")
    network.run_rounds()
    network.send("core", "all", Insight(text="copper conducts"))
    (ask,) = homes.list_open_approvals(network.peers["core"])

    def approve(of: str) -> None:
        salt = canonical.encode_base32(network.entropy.random_bytes(16))
        said = {
            **narrow.common_fields(),
            "decision": "approve",
            "scope": MINE,
            "of": of,
            "salt": salt,
        }
        narrow.sign(Decision(**said), "max")

    for number in range(12):
        approve(f"{number:064x}")
    for _ in range(3):
        approve(ask.hash)
    narrow.tick()
    assert not homes.list_open_approvals(network.peers["core"])
    assert kept(narrow, "core") <= 5, "one yes is enough"


@pytest.mark.parametrize(("scope", "most"), [("*", 12), ("lab.eu", 4)])
def test_stewards_of_the_whole_network_are_no_crowd(
    monkeypatch: pytest.MonkeyPatch, scope: str, most: int
) -> None:
    """AUTH-26: whoever has such keys can do worse; to whom the root gives a part has his share."""
    monkeypatch.setattr(quotas, "documents_max", 4)
    stewards = Stewards(make_network())
    roles = [Role(role=word, keys=(stewards.keys["kay"].key,)) for word in ROLES]
    roles[ROLES.index("order")] = Role(role="order", scope=scope, keys=(stewards.keys["max"].key,))
    stewards.rotate(("kay", "max"), 1, "kay", roles=tuple(roles))
    stewards.tick()
    halts(stewards, 12, "max", "scout@lab.eu")
    stewards.tick()
    assert kept(stewards, "core") == most


# -------------------------------------------------------------------------------- hidden heads


def told_of(stewards: Stewards, name: str, heads: list[dict[str, Any]]) -> list[str]:
    """A peer hears these heads, as a neighbour's heartbeat carries them; its problems."""
    peer = stewards.network.peers[name]
    return record_withheld(peer, find_unknown_heads(peer, heads), {})


def head(stewards: Stewards, by: str, scope: str, number: int, of: Any = ORDER) -> dict[str, Any]:
    """What this steward signed for a document that never was."""
    body = DocumentHead(
        network=stewards.network.network,
        of=of,
        scope=scope,
        number=0 if of == ORDER else number,
        hash=canonical.sha256_hex(f"{by} {scope} {number}".encode()),
    )
    value = canonical.decode(sign_envelope(HEAD, wire.dump(body), [stewards.keys[by]]))
    assert isinstance(value, dict)
    return value


def hidden(stewards: Stewards, name: str) -> int:
    return len(homes.list_withheld(stewards.network.peers[name]))


@pytest.mark.parametrize("of", [ORDER, "soma/charter/1"])
def test_heads_of_documents_that_never_were_are_bounded(narrow: Stewards, of: str) -> None:
    """AUTH-27: of one steward so many are kept and told; once, that there are more."""
    narrow.sign(narrow.delegation("far.eu", "max"), "kay")
    narrow.tick()
    most = withheld.MAX_WITHHELD_PER_STEWARD // 2
    for start in range(0, 192, 64):
        heads = [head(narrow, "max", f"x{n}@far.eu", n, of) for n in range(start, start + 64)]
        told = told_of(narrow, "core", heads)
        assert len(told) == (most + 1 if not start else 0)
    assert hidden(narrow, "core") == most
    assert len(narrow.network.notice_keys("core")) == most + 1
    told_of(narrow, "core", [head(narrow, "eve", MINE, 1)])
    assert hidden(narrow, "core") == most + 1, "others' are kept"
    revoke_key(narrow.signing("kay"), narrow.keys["max"].key, "*", "")
    narrow.tick()
    assert hidden(narrow, "core") == 1
    assert len(narrow.network.notice_keys("core")) == 1


def test_a_hidden_order_for_me_has_room_whatever_else_is_hidden(narrow: Stewards) -> None:
    """HALT-7, AUTH-27: whoever is halted by it waits for it."""
    narrow.sign(narrow.delegation("lab.eu", "max"), "kay")
    narrow.tick()
    peer = narrow.network.peers["core"]
    told_of(narrow, "core", [head(narrow, "max", "scout@lab.eu", n) for n in range(40)])
    assert get_authorization(peer).may_act
    order = narrow.order("halt", MINE)
    data = narrow.sign_to_bytes(order, "max")
    told_of(narrow, "core", [canonical.decode(data)["head"]])
    assert not get_authorization(peer).may_act
    told_of(narrow, "core", [head(narrow, "max", MINE, n) for n in range(40)])
    assert hidden(narrow, "core") == withheld.MAX_WITHHELD_PER_STEWARD
    assert not get_authorization(peer).may_act


@pytest.mark.parametrize("may_act", [False, True])
def test_whom_the_root_lets_halt_one_place_pauses_no_other(may_act: bool) -> None:
    """HALT-7: a hidden order for others binds only where its signer may halt me by the root."""
    stewards = Stewards(make_network())
    roles = [Role(role=word, keys=(stewards.keys["kay"].key,)) for word in ROLES]
    roles.append(Role(role="order", scope="far.eu", keys=(stewards.keys["max"].key,)))
    roles.append(Role(role="order", scope="lab.eu", keys=(stewards.keys["max"].key,)))
    if may_act:
        roles.pop()
    stewards.rotate(("kay", "max"), 1, "kay", roles=tuple(roles))
    stewards.tick()
    told_of(stewards, "core", [head(stewards, "max", "x@far.eu", 1)])
    assert get_authorization(stewards.network.peers["core"]).may_act is may_act

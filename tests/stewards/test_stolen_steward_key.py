"""A steward's key was stolen, and is revoked or disowned: nobody signs again what fell with it."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

import pytest

from peer.governance.authorization import get_authorization
from peer.stewards.catalog import build_catalog
from peer.stewards.charters import build_next_charter, get_base_charter
from peer.stewards.cosigning import cosign_pending, list_pending_documents
from peer.stewards.delegation import (
    RootChange,
    build_next_root,
    delegate_roles,
    resolve_keys,
    revoke_key,
    sign_next_root,
)
from peer.stewards.signing import SigningSession
from soma_protocol import limits
from soma_protocol.errors import UsageError, WaitingError
from soma_protocol.governance.documents import CHARTER, ROOT, ROSTER, Steward, VotableKey
from soma_protocol.governance.effective import EffectiveDocuments
from soma_protocol.governance.verify import verify_partial_document
from soma_registry import steward_documents
from tests.support.network import CLUSTER, DAY_MS, make_network
from tests.support.stewards import Stewards, get_path_and_digest

NAMES = ("core", "scout")
Revoke = Callable[[], dict[str, str]]


@pytest.fixture
def stewards() -> Stewards:
    """Max may sign everything but roots."""
    found = Stewards(make_network())
    found.sign(found.delegation("*", "max"), "kay")
    found.tick()
    return found


@pytest.fixture(params=["alone", "charter sign", "rotate", "delegate"])
def revoked(stewards: Stewards, request: pytest.FixtureRequest) -> Revoke:
    """Kay revokes max, and then does something that signs documents again; the peers' states."""

    def act() -> dict[str, str]:
        stewards.tick()
        kay = stewards.signing("kay")
        revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
        left = list_pending_documents(kay.load_catalog(), kay.clock.wall_ms())
        assert {one.document.type for one in left} <= {CHARTER}, "the first of its scope stays"
        if request.param == "charter sign":
            cosign_pending(kay)
        elif request.param == "rotate":
            sign_next_root(kay, RootChange(add={"lee": stewards.keys["lee"].key}))
        elif request.param == "delegate":
            delegate_roles(kay, "other.eu", {"lee": stewards.keys["lee"].key}, ["order"])
        stewards.tick()
        return stewards.tick()

    return act


def may_resume(stewards: Stewards, name: str) -> bool:
    trust = get_authorization(stewards.network.peers["core"]).trust
    return trust.may_sign("resume", f"core@{CLUSTER}", stewards.keys[name].key)


def test_whom_the_thief_made_a_steward_is_none(stewards: Stewards, revoked: Revoke) -> None:
    """AUTH-18, AUTH-24: nor is whom that one named in turn."""
    stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    stewards.sign(stewards.delegation(f"core@{CLUSTER}", "fay"), "eve")
    stewards.tick()
    assert may_resume(stewards, "fay")
    revoked()
    assert not may_resume(stewards, "eve")
    assert not may_resume(stewards, "fay")


def test_nor_whom_he_names_afterwards(stewards: Stewards) -> None:
    """AUTH-19, AUTH-24: he can still write the shared folder."""
    kay = stewards.signing("kay")
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    assert not cosign_pending(kay)
    delegate_roles(kay, "other.eu", {"lee": stewards.keys["lee"].key}, ["order"])
    stewards.tick()
    assert not may_resume(stewards, "eve")


@pytest.mark.parametrize("by", ["max", "eve"])
def test_a_halt_that_he_lifted_holds_again(stewards: Stewards, revoked: Revoke, by: str) -> None:
    """AUTH-19, AUTH-24: by his own hand, or by that of a steward whom he named."""
    stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    halt = stewards.sign(stewards.order("halt", CLUSTER), "kay")
    stewards.sign(stewards.order("resume", CLUSTER, lifts=(halt,)), by)
    assert set(stewards.tick().values()) == {"idle"}
    assert set(revoked().values()) == {"paused"}


def test_a_newcomer_obeys_that_halt_after_its_signer_has_left(stewards: Stewards) -> None:
    """AUTH-24: it holds, so it is signed again, whatever the thief's resume says."""
    stewards.rotate(("kay", "lee"), 1, "kay", "lee")
    halt = stewards.sign(stewards.order("halt"), "lee")
    stewards.sign(stewards.order("resume", lifts=(halt,)), "max")
    kay = stewards.signing("kay")
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    sign_next_root(kay, RootChange(remove=("lee",)))
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    stewards.tick()
    assert get_authorization(stewards.network.peers["smith"]).halted


def test_a_member_whom_he_revoked_counts_again(stewards: Stewards, revoked: Revoke) -> None:
    """AUTH-19, AUTH-24."""
    stewards.sign(stewards.revocation(stewards.network.peers["scout"].signer.key), "max")
    stewards.tick()
    assert "scout" not in get_authorization(stewards.network.peers["core"]).active_members
    revoked()
    assert "scout" in get_authorization(stewards.network.peers["core"]).active_members


def test_his_roster_does_not_come_back_for_votes(stewards: Stewards, revoked: Revoke) -> None:
    """AUTH-24: his charter is the first of its scope and stays; the roster that it names falls."""
    good = stewards.get_effective_digest("core", ROSTER, CLUSTER)
    assert good is not None
    stewards.sign(stewards.roster(without="scout"), "max")
    names = VotableKey(key="pace", cluster=CLUSTER, roster=stewards.last[ROSTER, CLUSTER][0])
    stewards.sign(stewards.charter(scope=CLUSTER, votable=(names,)), "max")
    revoked()
    assert stewards.is_effective_everywhere(ROSTER, CLUSTER, good)


def test_what_he_signed_stays_where_his_rights_are_only_taken_back(stewards: Stewards) -> None:
    """AUTH-24: nobody said that it was a thief."""
    stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    halt = stewards.sign(stewards.order("halt"), "kay")
    stewards.sign(stewards.order("resume", lifts=(halt,)), "max")
    delegate_roles(stewards.signing("kay"), "*", {}, ())
    assert set(stewards.tick().values()) == {"idle"}
    assert may_resume(stewards, "eve")


def test_a_thief_who_revokes_himself_is_revoked_all_the_same(stewards: Stewards) -> None:
    """AUTH-19: by his own revocation he could go on revoking others."""
    stewards.sign(stewards.revocation(stewards.keys["max"].key), "max")
    revoke_key(stewards.signing("kay"), stewards.keys["max"].key, "*", "stolen")
    stewards.tick()
    stewards.sign(stewards.revocation(stewards.network.peers["scout"].signer.key), "max")
    stewards.tick()
    assert "scout" in get_authorization(stewards.network.peers["core"]).active_members


@pytest.mark.parametrize("namesake", ["steward", "member"])
def test_he_does_not_decide_whom_his_name_means(stewards: Stewards, namesake: str) -> None:
    """He calls a member's key by his name, or admits a member of that name."""
    if namesake == "steward":
        scout = Steward(name="max", key=stewards.network.peers["scout"].signer.key)
        stewards.sign(stewards.delegation(CLUSTER, stewards=(scout,)), "max")
    else:
        stewards.network.add_peer("max")
        stewards.sign(stewards.roster("max"), "max")
    kay = stewards.signing("kay")
    key = stewards.keys["max"].key
    with pytest.raises(UsageError, match=f"you mean: `peer revoke -- {key}` the steward of the"):
        resolve_keys(kay, kay.load_catalog(), "max")
    assert resolve_keys(kay, kay.load_catalog(), key) == ([key], "*")


def test_another_command_signs_nothing_that_he_left_without_signer(stewards: Stewards) -> None:
    """AUTH-24: he takes eve's rights back, so that whom she named would get kay's signature."""
    kay = stewards.signing("kay")
    stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    stewards.sign(stewards.delegation(f"core@{CLUSTER}", "fay"), "eve")
    kay.archive_effective(kay.load_catalog())
    stewards.sign(stewards.delegation(CLUSTER, "eve", roles=()), "max")
    for key in (stewards.network.peers["scout"].signer.key, stewards.keys["max"].key):
        revoke_key(kay, key, "*", "stolen")
    cosign_pending(kay)
    stewards.tick()
    assert not may_resume(stewards, "fay")


@pytest.mark.parametrize("by", ["max", "eve"])
def test_his_charter_is_not_signed_where_he_hid_an_honest_one(stewards: Stewards, by: str) -> None:
    """AUTH-17, AUTH-24: peers that hold the earlier one fall back on it, and kay is warned."""
    stewards.rotate(("kay", "lee"), 1, "kay")
    honest = stewards.charter("honest", scope=CLUSTER)
    good = stewards.sign(honest, "lee")
    stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    stewards.tick()
    stewards.sign(stewards.charter("by a thief", scope=CLUSTER), by)
    stewards.tick()
    stewards.network.memory.remove(get_path_and_digest(stewards.sign_to_bytes(honest, "lee"))[0])
    kay = stewards.signing("kay")
    told = list[str]()
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    kay.show = told.extend
    cosign_pending(kay, confirm=lambda document: False)
    assert "a thief may have signed it" in told[-1]
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, CLUSTER, good)


def test_the_last_number_blocks_no_scope_once_he_is_revoked(stewards: Stewards) -> None:
    """AUTH-17: nobody builds on it before, for then it would be an honest steward's."""
    leap = {"version": limits.int_abs_max - 1, "prev": "0" * 64}
    stewards.sign(stewards.charter("by a thief", scope=CLUSTER, **leap), "max")
    stewards.sign(stewards.delegation(CLUSTER, "eve", **leap), "max")
    stewards.tick()
    kay = stewards.signing("kay")
    lee = {"lee": stewards.keys["lee"].key}
    with pytest.raises(UsageError, match="has used up all numbers"):
        delegate_roles(kay, CLUSTER, lee, ["order"])
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    assert not cosign_pending(kay)
    delegate_roles(kay, CLUSTER, lee, ["order"])
    good = kay.sign(build_next_charter(kay, CLUSTER, {}, get_base_charter(kay, CLUSTER)))
    stewards.tick()
    assert may_resume(stewards, "lee")
    assert stewards.is_effective_everywhere(CHARTER, CLUSTER, good.digest)


def test_an_honest_roster_stays_where_taking_back_needs_two(stewards: Stewards) -> None:
    """AUTH-24: else a member who was removed would be one again."""
    kay = stewards.signing("kay")
    lee = stewards.signing("lee")
    with pytest.raises(WaitingError):
        sign_next_root(kay, RootChange(add={"lee": stewards.keys["lee"].key}, thresholds={"*": 2}))
    cosign_pending(lee)
    good = stewards.sign(stewards.roster(without="scout"), "max")
    stewards.tick()
    with pytest.raises(WaitingError):
        delegate_roles(kay, "*", {}, ())
    for steward in (kay, lee):
        cosign_pending(steward)
    stewards.tick()
    assert not may_resume(stewards, "max")
    assert stewards.get_effective_digest("core", ROSTER, CLUSTER) == good


# ------------------------------------------------------------------------------ a key of the root


@pytest.mark.parametrize("attack", ["rival root", "signs on"])
def test_he_gains_nothing_while_the_root_waits_that_disowns_him(attack: str) -> None:
    """AUTH-24: two sign a root, one anything else; so one signature would make eve a steward."""
    stewards = Stewards(make_network())
    kay = stewards.signing("kay")
    lee = stewards.signing("lee")
    sign_next_root(kay, RootChange(add={name: stewards.keys[name].key for name in ("lee", "max")}))
    with pytest.raises(WaitingError):
        sign_next_root(kay, RootChange(thresholds={"root": 2}))
    cosign_pending(lee)
    bad = stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    trust = kay.load_catalog().trust
    if attack == "rival root":
        gone = RootChange(remove=("max",))
        roots = (
            build_next_root(trust.root, trust.digest, trust.network, gone, at) for at in range(200)
        )
        parts = (
            verify_partial_document(stewards.sign_to_bytes(root, "max"), trust) for root in roots
        )
        steward_documents.publish_partial_document(
            kay.share, min(parts, key=lambda one: one.digest)
        )
    with pytest.raises(WaitingError):
        sign_next_root(kay, RootChange(remove=("max",), disown=[bad]))
    if attack == "signs on":
        stewards.sign(stewards.delegation(CLUSTER, "eve"), "max")
    (honest,) = (
        one for one in kay.load_catalog().incomplete if getattr(one.body, "disowned", None)
    )
    assert {
        one.document.type for one in list_pending_documents(lee.load_catalog(), lee.clock.wall_ms())
    } == {ROOT}
    cosign_pending(lee, prefixes=[honest.digest])
    delegate_roles(lee, "other.eu", {"ned": stewards.keys["ned"].key}, ["order"])
    for steward in (lee, kay):
        cosign_pending(steward)
    stewards.tick()
    assert not may_resume(stewards, "eve")


@pytest.mark.parametrize("threshold", [1, 2])
def test_what_is_disowned_stays_so_for_every_steward(threshold: int) -> None:
    """AUTH-24: also for one who saw it in force, and for what a steward of the thief signed."""
    stewards = Stewards(make_network())
    stewards.rotate(("kay", "lee", "max"), 1, "kay")
    good = stewards.sign(stewards.charter("by max himself"), "max")
    halts = [stewards.sign(stewards.order("halt", f"{n}@{CLUSTER}"), "kay") for n in NAMES]
    bad = [
        stewards.sign(stewards.charter("by a thief"), "max"),
        stewards.sign(stewards.delegation(CLUSTER, "eve"), "max"),
        stewards.sign(stewards.order("resume", CLUSTER, lifts=(halts[0],)), "max"),
    ]
    stewards.sign(stewards.order("resume", CLUSTER, lifts=(halts[1],)), "eve")
    assert set(stewards.tick().values()) == {"idle"}
    kay = stewards.signing("kay")
    lee = stewards.signing("lee")
    lee.archive_effective(lee.load_catalog())
    with suppress(WaitingError):
        sign_next_root(kay, RootChange(remove=("max",), thresholds={"*": threshold}, disown=bad))
    for _ in range(2):  # the second root names nothing anew
        for steward in (lee, kay):
            cosign_pending(steward)
        assert not list_pending_documents(kay.load_catalog(), kay.clock.wall_ms())
        stewards.tick()
        assert set(stewards.tick().values()) == {"paused"}
        assert stewards.is_effective_everywhere(CHARTER, "*", good)
        assert not may_resume(stewards, "eve")
        with suppress(WaitingError):
            sign_next_root(lee, RootChange(until=0))


def test_what_would_hold_all_the_same_cannot_be_disowned(stewards: Stewards) -> None:
    kay = stewards.signing("kay")
    change = {"lee": stewards.keys["lee"].key}
    own = stewards.sign(stewards.charter(), "kay")
    his = stewards.sign(stewards.charter(), "max")
    root = kay.load_catalog().trust.digest
    for digest, why in ((own, "--remove that steward"), (his, "`peer revoke`"), (root, "a root")):
        with pytest.raises(UsageError, match=why):
            sign_next_root(kay, RootChange(add=change, disown=[digest]))
    assert kay.load_catalog().trust.root.version == 1


def test_nor_can_that_of_a_removed_key_that_has_a_delegation_too(stewards: Stewards) -> None:
    stewards.rotate(("kay", "max"), 1, "kay")
    bad = stewards.sign(stewards.charter("by a thief"), "max")
    with pytest.raises(UsageError, match="take the rights back"):
        sign_next_root(stewards.signing("kay"), RootChange(remove=("max",), disown=[bad]))


# ------------------------------------------------------- caution costs honest stewards nothing


def newcomer(stewards: Stewards) -> EffectiveDocuments:
    """What is in force for somebody who has only the shared folder."""
    network = stewards.network
    return build_catalog([], network.memory, network.root, network.clock.wall_ms()).effective


def sign_in_turn(*stewards: SigningSession) -> None:
    """All that waits, but for a delegation that nobody wants."""
    for steward in stewards * 3:
        cosign_pending(steward, confirm=lambda document: document.scope != "other.eu")


def several(thresholds: dict[str, int]) -> tuple[Stewards, list[SigningSession]]:
    """Kay, lee and max are the root."""
    stewards = Stewards(make_network())
    all_ = [stewards.signing(name) for name in ("kay", "lee", "max")]
    added = {name: stewards.keys[name].key for name in ("lee", "max")}
    with suppress(WaitingError):
        sign_next_root(all_[0], RootChange(add=added, thresholds=thresholds))
    sign_in_turn(*all_)
    return stewards, all_


def test_the_only_charter_can_be_signed_again_where_revoking_needs_two() -> None:
    """AUTH-17: old peers keep it, so newcomers must get it."""
    stewards, (kay, lee, _) = several({"*": 2})
    stewards.sign(stewards.delegation(CLUSTER, "ned"), "kay", "lee")
    only = [stewards.sign(stewards.charter(text, scope=CLUSTER), "ned") for text in "ab"][-1]
    with pytest.raises(WaitingError):
        revoke_key(kay, stewards.keys["ned"].key, "*", "gone")
    sign_in_turn(lee, kay)
    assert newcomer(stewards).newest[CHARTER, CLUSTER] == only


def test_a_delegation_that_waits_for_ever_holds_up_nothing() -> None:
    """AUTH-24: parts that are enough are put together all the same."""
    stewards, (kay, lee, max_) = several({"*": 2, "root": 3})
    roster = newcomer(stewards).newest[ROSTER, CLUSTER]
    with pytest.raises(WaitingError):
        delegate_roles(lee, "other.eu", {"ned": stewards.keys["ned"].key}, ["order"])
    with pytest.raises(WaitingError):
        sign_next_root(max_, RootChange(remove=("kay",), thresholds={"root": 2}))
    sign_in_turn(lee, kay, max_)
    assert newcomer(stewards).newest[ROSTER, CLUSTER] == roster


def test_an_old_theft_makes_nobody_else_suspect() -> None:
    """AUTH-24: the resume of a steward whose term has ended can be signed again."""
    stewards, (kay, _, _) = several({})
    bad = stewards.sign(stewards.order("halt", "far.eu"), "max")
    sign_next_root(kay, RootChange(remove=("max",), disown=[bad]))
    stewards.sign(stewards.delegation(CLUSTER, "ned", until=kay.clock.wall_ms() + DAY_MS), "kay")
    halt = stewards.sign(stewards.order("halt", CLUSTER), "kay")
    stewards.sign(stewards.order("resume", CLUSTER, lifts=(halt,)), "ned")
    kay.archive_effective(kay.load_catalog())
    stewards.network.clock.advance(4 * DAY_MS)
    sign_in_turn(kay)
    assert halt not in newcomer(stewards).halts

"""Tests that documents signed with a stolen steward key are not adopted after its revocation."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from peer.membership.stewards.catalog import build_catalog
from peer.membership.stewards.charters import build_next_charter, get_base_charter
from peer.membership.stewards.delegation import (
    RootChange,
    delegate_roles,
    resolve_keys,
    revoke_key,
    sign_next_root,
)
from peer.trust.governance.authorization import get_authorization
from soma_protocol import limits
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import (
    CHARTER,
    Revocation,
    Steward,
)
from soma_protocol.governance.effective import EffectiveDocuments
from tests.support.governance.stewards import Stewards, get_path_and_digest
from tests.support.network import CLUSTER, DAY_MS, make_network

NAMES = ("core", "scout")
Revoke = Callable[[], dict[str, str]]


@pytest.fixture
def stewards() -> Stewards:
    """Return stewards among whom max may sign everything except roots and delegations."""
    result = Stewards(make_network())
    result.sign(result.delegation("*", "max"), "kay")
    result.tick()
    return result


@pytest.fixture(params=["alone", "rotate", "delegate"])
def revoked(stewards: Stewards, request: pytest.FixtureRequest) -> Revoke:
    """Return a function that revokes max, runs another command, and returns peer states."""

    def revoke() -> dict[str, str]:
        stewards.tick()
        kay = stewards.signing("kay")
        revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
        if request.param == "rotate":
            sign_next_root(kay, RootChange(add={"lee": stewards.keys["lee"].key}))
        elif request.param == "delegate":
            delegate_roles(kay, "other.eu", {"lee": stewards.keys["lee"].key}, ["order"])
        stewards.tick()
        return stewards.tick()

    return revoke


def test_halt_lifted_by_thief_applies_again_after_revocation(
    stewards: Stewards, revoked: Revoke
) -> None:
    """AUTH-19, AUTH-24."""
    halt = stewards.sign(stewards.order("halt", CLUSTER), "kay")
    stewards.sign(stewards.order("resume", CLUSTER, lifts=(halt,)), "max")
    assert set(stewards.tick().values()) == {"idle"}
    assert set(revoked().values()) == {"paused"}


def test_halt_lifted_with_stolen_key_stays_in_force_after_its_original_signer_leaves(
    stewards: Stewards,
) -> None:
    """AUTH-24."""
    stewards.rotate(("kay", "lee"), "kay", "lee")
    halt = stewards.sign(stewards.order("halt"), "lee")
    stewards.sign(stewards.order("resume", lifts=(halt,)), "max")
    kay = stewards.signing("kay")
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    sign_next_root(kay, RootChange(remove=("lee",)))
    stewards.network.add_peer("smith")
    stewards.sign(stewards.roster("smith"), "kay")
    stewards.tick()
    assert get_authorization(stewards.network.peers["smith"]).halted


def test_member_revoked_by_thief_is_active_again_after_revocation(
    stewards: Stewards, revoked: Revoke
) -> None:
    """AUTH-19, AUTH-24."""
    stewards.sign(stewards.revocation(stewards.network.peers["scout"].signer.key), "max")
    stewards.tick()
    assert "scout" not in get_authorization(stewards.network.peers["core"]).active_members
    revoked()
    assert "scout" in get_authorization(stewards.network.peers["core"]).active_members


def test_thief_revoking_the_stolen_key_first_does_not_weaken_stewards_revocation(
    stewards: Stewards,
) -> None:
    """With only its own revocation, the key could go on revoking others (AUTH-19)."""
    stewards.sign(stewards.revocation(stewards.keys["max"].key), "max")
    revoke_key(stewards.signing("kay"), stewards.keys["max"].key, "*", "stolen")
    stewards.tick()
    stewards.sign(stewards.revocation(stewards.network.peers["scout"].signer.key), "max")
    stewards.tick()
    assert "scout" in get_authorization(stewards.network.peers["core"]).active_members


@pytest.mark.parametrize("namesake", ["steward", "member"])
def test_revoking_by_name_is_refused_if_thief_made_the_name_ambiguous(
    stewards: Stewards, namesake: str
) -> None:
    """Another steward has that name, or the thief admits a member with it."""
    if namesake == "steward":
        scout = Steward(name="max", key=stewards.network.peers["scout"].signer.key)
        stewards.sign(stewards.delegation(CLUSTER, stewards=(scout,)), "kay")
    else:
        stewards.network.add_peer("max")
        stewards.sign(stewards.roster("max"), "max")
    kay = stewards.signing("kay")
    key = stewards.keys["max"].key
    with pytest.raises(UsageError, match=f"`peer member revoke -- {key}` for the steward"):
        resolve_keys(kay, kay.load_catalog(), "max")
    assert resolve_keys(kay, kay.load_catalog(), key) == ([key], "*")


def test_thiefs_charter_is_not_adopted_when_honest_version_was_deleted(stewards: Stewards) -> None:
    """AUTH-17, AUTH-24."""
    stewards.rotate(("kay", "lee"), "kay")
    honest = stewards.charter("honest", scope=CLUSTER)
    good = stewards.sign(honest, "lee")
    stewards.tick()
    stewards.sign(stewards.charter("by a thief", scope=CLUSTER), "max")
    stewards.tick()
    stewards.network.memory.remove(get_path_and_digest(stewards.sign_to_bytes(honest, "lee"))[0])
    kay = stewards.signing("kay")
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, CLUSTER, good)


@pytest.mark.integration
def test_version_numbers_exhausted_by_thief_restart_after_revocation(stewards: Stewards) -> None:
    """AUTH-17."""
    leap = {"version": limits.int_abs_max - 1, "prev": "0" * 64}
    stewards.sign(stewards.charter("by a thief", scope=CLUSTER, **leap), "max")
    stewards.tick()
    kay = stewards.signing("kay")
    with pytest.raises(UsageError, match="highest"):
        build_next_charter(kay, CLUSTER, {}, get_base_charter(kay, CLUSTER))
    revoke_key(kay, stewards.keys["max"].key, "*", "stolen")
    good = kay.sign(build_next_charter(kay, CLUSTER, {}, get_base_charter(kay, CLUSTER)))
    stewards.tick()
    assert stewards.is_effective_everywhere(CHARTER, CLUSTER, good.hash)


# Honest stewards are not hindered


def get_newcomer_view(stewards: Stewards) -> EffectiveDocuments:
    """Return the documents that are effective for a peer that has only the shared folder."""
    network = stewards.network
    return build_catalog([], network.memory, network.root, network.clock.wall_ms()).effective


def test_halt_lifted_by_expired_delegate_is_lifted_again_when_the_delegation_is_renewed() -> None:
    """AUTH-24."""
    stewards = Stewards(make_network())
    kay = stewards.signing("kay")
    stewards.sign(stewards.delegation(CLUSTER, "ned", until=kay.clock.wall_ms() + DAY_MS), "kay")
    halt = stewards.sign(stewards.order("halt", CLUSTER), "kay")
    stewards.sign(stewards.order("resume", CLUSTER, lifts=(halt,)), "ned")
    kay.archive_effective(kay.load_catalog())
    stewards.network.clock.advance(4 * DAY_MS)
    delegate_roles(kay, CLUSTER, {}, ["order"])
    assert halt not in get_newcomer_view(stewards).halts


@pytest.mark.parametrize("signer", ["max", "kay"])
def test_revocation_keeps_its_reason_if_it_restores_every_removed_holder(
    stewards: Stewards, signer: str
) -> None:
    """TEXT-1."""
    stewards.sign(stewards.revocation(stewards.network.peers["core"].signer.key), signer)
    body = revoke_key(stewards.signing("kay"), stewards.keys["max"].key, "*", "stolen").body
    assert isinstance(body, Revocation)
    assert (body.encrypted is not None) == (signer == "max")


def test_revocation_by_a_former_delegate_survives_the_theft_of_an_unrelated_key(
    stewards: Stewards,
) -> None:
    """AUTH-19."""
    core, scout = (stewards.network.peers[name] for name in NAMES)
    stewards.sign(stewards.delegation(CLUSTER, "lee"), "kay")
    stewards.sign(stewards.revocation(core.signer.key, CLUSTER), "lee")
    stewards.tick()
    stewards.sign(stewards.delegation(CLUSTER, "fay"), "kay")
    stewards.tick()
    revoke_key(stewards.signing("kay"), stewards.keys["max"].key, "*", "stolen")
    stewards.tick()
    assert not get_authorization(scout).admits(core.address)

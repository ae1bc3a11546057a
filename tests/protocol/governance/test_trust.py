"""Delegations: the rights they grant, their expiry and their revocation."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from soma_protocol import limits
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import (
    Decision,
    Delegation,
    Member,
    MemberKey,
    Order,
    Revocation,
    Role,
    Root,
    Roster,
    Steward,
)
from soma_protocol.governance.trust import (
    DELEGABLE_ROLES,
    EXPIRY_GRACE_MS,
    ROLES,
    SignedDelegation,
    Trust,
    build_root_trust,
    extend_trust,
)
from soma_protocol.governance.verify import (
    sign_document,
)
from soma_protocol.signing import Signer
from tests.support.protocol_checks import verify_non_root_document
from tests.support.samples import AT, HASH, NETWORK, SALT

KAY = Signer(b"k" * 32)
LEE = Signer(b"l" * 32)  # KAY and LEE are root stewards.
EVE = Signer(b"e" * 32)
FAY = Signer(b"f" * 32)
GUS = Signer(b"g" * 32)
ROOT = Root(
    version=1,
    at=AT,
    stewards=(Steward(name="kay", key=KAY.key), Steward(name="lee", key=LEE.key)),
    roles=tuple(Role(role=role, keys=(KAY.key, LEE.key)) for role in ROLES),
)
BASE = build_root_trust(NETWORK, ROOT, HASH)


def make_delegation(
    scope: str, *delegates: Signer, by: Signer = KAY, version: int = 1, **overrides: Any
) -> SignedDelegation:
    """Build a delegation signed by one steward. By default it grants every delegable role."""
    values: dict[str, Any] = {
        "roles": DELEGABLE_ROLES,
        "stewards": tuple(Steward(name="s", key=delegate.key) for delegate in delegates),
    }
    body = Delegation(
        network=NETWORK,
        scope=scope,
        version=version,
        at=AT,
        prev=None if version == 1 else HASH,
        **(values | overrides),
    )
    return SignedDelegation(body, frozenset((by.key,)), f"{scope} {version} {by.key}")


def build_trust(
    *signed: SignedDelegation, revoked: tuple[Revocation, ...] = (), now: int = AT
) -> Trust:
    return extend_trust(BASE, signed, revoked, now)


def make_revocation(key: Signer, scope: str) -> Revocation:
    return Revocation(network=NETWORK, scope=scope, key=key.key, at=AT)


def is_allowed(trust: Trust, signer: Signer, scope: str, action: str = "charter") -> bool:
    return trust.find_grant(action, scope, frozenset((signer.key,))) is not None


def get_broken_rule(trust: Trust, body: Any, *signers: Signer) -> str | None:
    try:
        verify_non_root_document(sign_document(body, NETWORK, *signers), trust)
    except RuleError as error:
        return error.rule
    return None


def make_roster(cluster: str, count: int) -> Roster:
    names = [f"m{n:02}" for n in range(count)]
    members = tuple(
        Member(name=name, keys=(MemberKey(key=Signer(name.encode().ljust(32)).key),))
        for name in names
    )
    return Roster(network=NETWORK, cluster=cluster, version=1, at=AT, members=members)


# -------------------------------------------------------------------------------- attenuation


def test_steward_cannot_delegate_a_role_that_the_root_does_not_give_it() -> None:
    """AUTH-15."""
    roles = tuple(Role(role=role, keys=(KAY.key,)) for role in ("root", "delegation", "roster"))
    trust = build_root_trust(NETWORK, replace(ROOT, roles=roles), HASH)
    for role, rule in (("roster", None), ("mayor", None), ("charter", "AUTH-15")):
        assert (
            get_broken_rule(trust, make_delegation("eu", EVE, roles=(role,)).delegation, KAY)
            == rule
        )


def test_delegate_cannot_delegate_even_under_a_stored_delegation_of_that_role() -> None:
    """AUTH-4, AUTH-12, AUTH-18."""
    region = make_delegation("eu", EVE, roles=("delegation", "charter"))
    cluster = make_delegation("lab.eu", FAY, by=EVE, roles=("charter",))
    assert get_broken_rule(BASE, region.delegation, KAY) == "AUTH-12"
    assert get_broken_rule(build_trust(region), cluster.delegation, EVE) == "AUTH-4"
    assert not is_allowed(build_trust(region, cluster), FAY, "lab.eu")


def test_delegation_with_a_threshold_is_refused_and_grants_nothing_if_already_stored() -> None:
    """AUTH-16."""
    two_of_two = make_delegation("eu", EVE, FAY, threshold=2)
    assert get_broken_rule(BASE, two_of_two.delegation, KAY) == "AUTH-16"
    assert get_broken_rule(build_trust(two_of_two), make_roster("lab.eu", 1), EVE) == "AUTH-4"


def test_roster_with_more_active_members_than_its_signer_may_admit_is_rejected() -> None:
    """AUTH-14."""
    trust = build_trust(make_delegation("eu", EVE, members_max=2))
    assert [get_broken_rule(trust, make_roster("lab.eu", n), EVE) for n in (2, 3)] == [
        None,
        "AUTH-14",
    ]
    assert get_broken_rule(trust, make_roster("lab.eu", 3), KAY) is None
    with_retired = make_roster("lab.eu", 3)
    retired_key = replace(with_retired.members[0].keys[0], state="retired")
    with_retired = replace(
        with_retired,
        members=(replace(with_retired.members[0], keys=(retired_key,)), *with_retired.members[1:]),
    )
    assert get_broken_rule(trust, with_retired, EVE) is None


# Expiry


def test_delegated_steward_rights_end_48_hours_after_their_expiry_time() -> None:
    """AUTH-18."""
    delegation = make_delegation("eu", EVE, until=AT)
    assert is_allowed(build_trust(delegation, now=AT + 48 * 3_600_000), EVE, "eu")
    assert not is_allowed(build_trust(delegation, now=AT + 48 * 3_600_000 + 1), EVE, "eu")


def test_expired_delegation_does_not_restore_previous_version() -> None:
    """AUTH-18."""
    trust = build_trust(
        make_delegation("eu", EVE),
        make_delegation("eu", FAY, version=2, until=AT),
        now=AT + EXPIRY_GRACE_MS + 1,
    )
    assert not is_allowed(trust, EVE, "eu")
    assert not is_allowed(trust, FAY, "eu")


def test_later_delegation_version_signed_by_unauthorized_key_is_ignored() -> None:
    """AUTH-17."""
    for version in (2, limits.int_abs_max):
        trust = build_trust(
            make_delegation("eu", EVE), make_delegation("eu", FAY, by=GUS, version=version)
        )
        assert is_allowed(trust, EVE, "eu")
        assert not is_allowed(trust, FAY, "eu")


# -------------------------------------------------------------------------------- revocations


@pytest.mark.parametrize(
    ("scope", "remaining"),
    [
        ("*", set()),
        ("eu", set()),
        ("lab.eu", {"eu", "x.eu"}),
        ("core@lab.eu", {"eu", "x.eu", "lab.eu"}),
        ("us", {"eu", "x.eu", "lab.eu", "core@lab.eu"}),
    ],
)
def test_key_revocation_removes_rights_only_within_its_scope(
    scope: str, remaining: set[str]
) -> None:
    """AUTH-19."""
    trust = build_trust(make_delegation("eu", EVE), revoked=(make_revocation(EVE, scope),))
    assert {
        s for s in ("eu", "x.eu", "lab.eu", "core@lab.eu") if is_allowed(trust, EVE, s)
    } == remaining
    for target in ("eu", "x.eu", "lab.eu", "core@lab.eu"):
        halt = Order(network=NETWORK, order="halt", scope=target, salt=SALT, at=AT)
        assert get_broken_rule(trust, halt, EVE) == (None if target in remaining else "AUTH-4")
        assert trust.may_sign("halt", target, EVE.key) == (target in remaining)


def test_revoking_a_key_removes_delegated_rights_but_not_those_from_the_root_document() -> None:
    """AUTH-19: only a new root can remove a root steward."""
    trust = build_trust(make_delegation("eu", KAY), revoked=(make_revocation(KAY, "*"),))
    assert is_allowed(trust, KAY, "eu")
    assert [
        grant.is_delegated for grant in trust.list_grants("charter", "eu", frozenset((KAY.key,)))
    ] == [False]


@pytest.mark.parametrize(
    "body",
    [
        make_delegation("eu", EVE, EVE).delegation,
        make_delegation("eu").delegation,
        make_delegation("eu", EVE, roles=("root", "order")).delegation,
        Order(network=NETWORK, order="pause", scope="eu", salt=SALT, at=AT),
        Order(network=NETWORK, order="halt", scope="eu", salt=SALT, at=AT, duration_ms=5),
        Order(network=NETWORK, order="resume", scope="eu", salt=SALT, at=AT, duration_ms=5),
        Order(network=NETWORK, order="halt", scope="eu", salt=SALT, at=AT, lifts=(HASH,)),
        Decision(
            network=NETWORK, decision="deny", scope="eu", subject=HASH, salt=SALT, at=AT, until=AT
        ),
    ],
)
def test_inconsistent_steward_document_is_rejected(body: Any) -> None:
    """AUTH-12."""
    assert get_broken_rule(BASE, body, KAY) == "AUTH-12"

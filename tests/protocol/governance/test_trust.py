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
    EXPIRY_GRACE_MS,
    ROLES,
    Grant,
    SignedDelegation,
    Trust,
    build_root_trust,
    extend_trust,
    may_delegate,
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
ALL = tuple(role for role in ROLES if role != "root")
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
    values = {
        "roles": ALL,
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


LIMITED_DELEGATION = make_delegation(
    "eu", EVE, roles=("delegation", "roster"), members_max=10, until=AT + 1000
)


@pytest.mark.parametrize(
    ("overrides", "within_limits"),
    [
        ({"roles": ("roster",), "members_max": 10, "until": AT + 1000}, True),
        ({"roles": ("roster",), "members_max": 3, "until": AT}, True),
        ({"roles": ("roster",), "members_max": 0, "until": 0}, True),
        # An unknown role grants nothing.
        ({"roles": ("mayor",), "members_max": 10, "until": AT}, True),
        ({"roles": ()}, True),  # No roles withdraws the delegation.
        ({"roles": ("roster", "order"), "members_max": 10, "until": AT}, False),
        ({"roles": ("roster",), "members_max": 11, "until": AT}, False),
        ({"roles": ("roster",), "members_max": 10, "until": AT + 1001}, False),
        ({"roles": ("roster",), "members_max": 10, "until": None}, False),
    ],
)
@pytest.mark.parametrize("scope", ["lab.eu", "core@lab.eu", "eu", "us", "*"])
def test_steward_cannot_delegate_more_rights_than_it_has(
    scope: str, overrides: dict[str, Any], within_limits: bool
) -> None:
    """AUTH-15: roles, `members_max`, `until` and scope are each checked."""
    values: dict[str, Any] = {
        "roles": ("roster",),
        "members_max": 10,
        "until": AT + 1000,
        **overrides,
    }
    delegation = make_delegation(scope, FAY, by=EVE, **values)
    inside = scope in ("lab.eu", "core@lab.eu")
    assert may_delegate(
        build_trust(LIMITED_DELEGATION), delegation.delegation, delegation.keys
    ) == (within_limits and inside)
    expected = (
        None if within_limits and inside else "AUTH-15" if inside or scope == "eu" else "AUTH-4"
    )
    assert get_broken_rule(build_trust(LIMITED_DELEGATION), delegation.delegation, EVE) == expected
    if scope == "lab.eu" and "roster" in values["roles"] and values["until"] != 0:
        assert (
            is_allowed(build_trust(LIMITED_DELEGATION, delegation), FAY, scope, "roster")
            == within_limits
        )


def test_delegation_with_a_threshold_is_refused_and_grants_nothing_if_already_stored() -> None:
    """AUTH-16."""
    two_of_two = make_delegation("eu", EVE, FAY, threshold=2)
    assert get_broken_rule(BASE, two_of_two.delegation, KAY) == "AUTH-16"
    assert get_broken_rule(build_trust(two_of_two), make_roster("lab.eu", 1), EVE) == "AUTH-4"


def test_steward_cannot_combine_limits_of_two_separate_grants_when_delegating() -> None:
    """AUTH-15: one grant allows many members briefly, and the other a few members forever."""
    both = replace(
        BASE,
        grants=(
            *BASE.grants,
            *(Grant(role, "eu", frozenset((EVE.key,)), 10, None, 1) for role in ALL),
            *(Grant(role, "eu", frozenset((EVE.key,)), 99, AT + 5, 1) for role in ALL),
        ),
    )
    for members_max, until, allowed in ((10, None, True), (99, AT + 5, True), (11, None, False)):
        delegation = make_delegation("lab.eu", FAY, by=EVE, members_max=members_max, until=until)
        assert may_delegate(both, delegation.delegation, delegation.keys) == allowed


def test_delegate_cannot_extend_own_delegation() -> None:
    """AUTH-15."""
    given = make_delegation("eu", EVE, roles=("delegation", "roster"))
    assert (
        get_broken_rule(
            build_trust(given), make_delegation("eu", EVE, FAY, by=EVE, version=2).delegation, EVE
        )
        == "AUTH-15"
    )
    wide = make_delegation("*", EVE, roles=("delegation",))
    lent = make_delegation("eu", EVE, roles=("roster",))
    again = make_delegation("eu", EVE, FAY, by=EVE, version=2, roles=("roster",))
    assert get_broken_rule(build_trust(wide, lent), again.delegation, EVE) == "AUTH-15"
    trust = build_trust(wide, lent, again)
    assert not is_allowed(trust, FAY, "eu", "roster")
    assert is_allowed(trust, EVE, "eu", "roster")


def test_steward_of_both_region_and_cluster_can_replace_the_clusters_delegation() -> None:
    """AUTH-15."""
    few = make_delegation("eu", EVE, members_max=10)
    many = make_delegation("lab.eu", EVE, members_max=100)
    next_ = make_delegation("lab.eu", FAY, by=EVE, version=2, members_max=10)
    assert get_broken_rule(build_trust(few, many), next_.delegation, EVE) is None
    assert is_allowed(build_trust(few, many, next_), FAY, "lab.eu")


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


# Depth and expiry


def make_chain(length: int) -> list[SignedDelegation]:
    """Build delegations in which each steward passes a narrower scope to the next."""
    delegations = []
    delegator = KAY
    scope = "x"
    for n in range(length):
        delegate = Signer(bytes((200 + n,)) * 32)
        delegations.append(make_delegation(scope, delegate, by=delegator))
        delegator = delegate
        scope = f"x.{scope}"
    return delegations


def test_steward_rights_can_be_delegated_at_most_eight_levels_deep() -> None:
    """AUTH-18."""
    signed = make_chain(10)
    trust = build_trust(*signed)
    allowed_by_depth = [
        is_allowed(trust, Signer(bytes((200 + n,)) * 32), delegation.delegation.scope)
        for n, delegation in enumerate(signed)
    ]
    assert allowed_by_depth == [True] * limits.delegation_depth_max + [False] * 2
    signers = [KAY, *(Signer(bytes((200 + n,)) * 32) for n in range(9))]
    assert get_broken_rule(build_trust(*signed[:7]), signed[7].delegation, signers[7]) is None
    assert get_broken_rule(build_trust(*signed[:8]), signed[8].delegation, signers[8]) == "AUTH-15"


@pytest.mark.parametrize("cut", range(5))
def test_ending_a_delegation_ends_its_subdelegations(cut: int) -> None:
    """AUTH-18, AUTH-19: it may be withdrawn or expire, or its steward may be revoked."""
    signed = make_chain(5)
    holders = [Signer(bytes((200 + n,)) * 32) for n in range(5)]
    delegation = signed[cut].delegation
    withdrawal = make_delegation(delegation.scope, holders[cut], version=2, roles=())
    ended = replace(signed[cut], delegation=replace(delegation, until=AT))
    cuts = {
        "withdrawn": build_trust(*signed, withdrawal),
        "ended": build_trust(
            *signed[:cut], ended, *signed[cut + 1 :], now=AT + EXPIRY_GRACE_MS + 1
        ),
        "revoked": build_trust(*signed, revoked=(make_revocation(holders[cut], "*"),)),
    }
    for how, trust in cuts.items():
        allowed = [
            is_allowed(trust, holder, s.delegation.scope)
            for holder, s in zip(holders, signed, strict=True)
        ]
        assert allowed == [n < cut for n in range(5)], how
        assert is_allowed(trust, KAY, "*"), how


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


def test_regional_steward_can_withdraw_or_replace_a_clusters_delegation() -> None:
    """AUTH-17, AUTH-18."""
    region = make_delegation("eu", EVE)
    first = make_delegation("lab.eu", FAY)
    withdrawal = make_delegation("lab.eu", FAY, by=EVE, version=2, roles=())
    assert not is_allowed(build_trust(region, first, withdrawal), FAY, "lab.eu")
    other = make_delegation("lab.eu", GUS, by=EVE, version=2)
    trust = build_trust(region, first, other)
    assert not is_allowed(trust, FAY, "lab.eu")
    assert is_allowed(trust, GUS, "lab.eu")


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
    assert [grant.depth for grant in trust.list_grants("charter", "eu", frozenset((KAY.key,)))] == [
        0
    ]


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

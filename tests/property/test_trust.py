"""Signing authority under generated roots, delegations and revocations, checked against `oracle`.

Documents are really signed and verified. Checks that do not depend on trust are cached, so that
each example can afford every combination of document and signers.
"""

from __future__ import annotations

import random
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import cache, partial
from hashlib import sha256
from itertools import combinations
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from soma_protocol import wire
from soma_protocol.cache import enable_cache
from soma_protocol.canonical import encode
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Charter,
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
from soma_protocol.governance.effective import DocumentSummary, compute_effective_documents
from soma_protocol.governance.trust import (
    DELEGABLE_ROLES,
    ROLES,
    SIGNING_ROLES,
    SignedDelegation,
    StewardBody,
    Trust,
    build_root_trust,
    document_type_for_action,
    extend_trust,
    get_document_action,
    get_document_scope,
)
from soma_protocol.governance.verify import sign_document, verify_head
from soma_protocol.signing import Signer
from tests.property.oracle import (
    AUTHORITY_TABLE,
    COVERS,
    DAY,
    OracleGrant,
    OracleState,
    build_oracle_state,
    is_authorized,
)
from tests.support.protocol_checks import verify_non_root_document
from tests.support.samples import AT, HASH, NETWORK, SALT
from tests.support.strategies import capture_rule_error, scaled_examples

A, B, C, E, F, P = (Signer(bytes((60 + n,)) * 32) for n in range(6))  # P is a peer
NAME = {signer.key: word for signer, word in zip((A, B, C, E, F, P), "abcefp", strict=True)}
NOW = AT + 100 * DAY


# ------------------------------------------------------------------------------------ the documents


def make_members(count: int) -> tuple[Member, ...]:
    keys = [Signer(bytes((100 + n,)) * 32).key for n in range(count)]
    return tuple(Member(name=f"m{n}", keys=(MemberKey(key=k),)) for n, k in enumerate(keys))


def make_bodies() -> list[StewardBody]:
    """Build a document for every action in every possible scope, with some variants."""
    common: dict[str, Any] = {"network": NETWORK, "at": AT}
    documents: list[StewardBody] = []
    for scope in COVERS:
        documents.append(Charter(**common, scope=scope, version=1))
        documents.append(Revocation(**common, scope=scope, key=P.key))
        eve = (Steward(name="eve", key=E.key),)
        for variant in (
            {"roles": ("roster",)},
            {"roles": ()},
            {"roles": DELEGABLE_ROLES, "until": AT},
        ):
            fields: dict[str, Any] = {"stewards": eve, "members_max": 2, **variant}
            documents.append(Delegation(**common, scope=scope, version=1, **fields))
        for order in ("halt", "pause", "resume"):
            ms = 5 if order == "pause" else None
            documents.append(Order(**common, order=order, scope=scope, salt=SALT, duration_ms=ms))
        documents += [
            Decision(**common, decision=decision, scope=scope, subject=HASH, salt=SALT)
            for decision in ("approve", "deny")
        ]
        if scope != "*" and "@" not in scope:
            documents += [
                Roster(**common, cluster=scope, version=1, members=make_members(count))
                for count in (0, 1, 3)
            ]
    return documents


BODIES = make_bodies()


@cache
def sign_body(index: int, signers: tuple[Signer, ...]) -> bytes:
    return sign_document(BODIES[index], NETWORK, *signers)


@pytest.fixture(scope="module", autouse=True)
def _cache_trust_independent_checks() -> Iterator[None]:
    """Cache parsing and signature checks, so that only authority is evaluated repeatedly."""
    with enable_cache(1_000_000), pytest.MonkeyPatch.context() as patch:
        patch.setattr(verify, "_parse_steward_envelope", cache(verify._parse_steward_envelope))
        patch.setattr(wire, "validate", cache(wire.validate))
        yield


def make_digest(root: Root) -> str:
    """Return a unique digest, since equal digests would force slow deep comparisons."""
    return sha256(repr(root).encode()).hexdigest()


def list_subsets(signers: Sequence[Signer]) -> list[tuple[Signer, ...]]:
    return [g for size in (1, 2) for g in combinations(signers, size)]


def check_against_oracle(
    trust: Trust, oracle: OracleState, signers: Sequence[Signer]
) -> tuple[int, int]:
    """Verify every document with one and two signers; return (accepted, rejected) counts."""
    counts = [0, 0]
    for index, body in enumerate(BODIES):
        for group in list_subsets(signers):
            keys = [signer.key for signer in group]
            data = sign_body(index, group)
            document, rule = capture_rule_error(partial(verify_non_root_document, data, trust))
            expected = oracle.find_broken_rule(body, keys)
            signer_names = "".join(sorted(NAME[key] for key in keys))
            assert rule == expected, (
                f"{get_document_action(body)} of {get_document_scope(body)} by {signer_names}: "
                f"{rule}"
            )
            counts[rule is not None] += 1
            if document is None:
                continue
            assert document.keys == frozenset(keys)
            assert verify_head(encode(document.head), trust).hash == document.hash
    return counts[0], counts[1]


# ------------------------------------------------------------------------------------- strategies

STEWARDS = tuple(Steward(name=NAME[k.key], key=k.key) for k in (A, B, C, E, F))


@st.composite
def keysets(draw: st.DrawFn, signers: Sequence[Signer]) -> tuple[str, ...]:
    """Generate a sorted subset of the keys."""
    keys = draw(st.lists(st.sampled_from([k.key for k in signers]), min_size=1, unique=True))
    return tuple(sorted(keys))


@st.composite
def roots(draw: st.DrawFn, signers: Sequence[Signer] = (A, B, C)) -> Root:
    """Generate a root with the mandatory root role and up to eight random roles."""
    roles = [Role(role="root", keys=(A.key,))]
    for _ in range(draw(st.integers(0, 8))):
        role = draw(st.sampled_from((*ROLES, "mayor")))
        scope = draw(st.sampled_from([*COVERS]))
        keys = draw(keysets(signers))
        roles.append(Role(role=role, scope=scope, keys=keys))
    until = draw(st.none() | st.sampled_from((NOW - 3 * DAY, NOW - DAY, NOW + DAY)))
    return Root(version=1, at=AT, stewards=STEWARDS, roles=tuple(roles), until=until)


@st.composite
def delegations(draw: st.DrawFn) -> SignedDelegation:
    """Generate a delegation, which may be unauthorized or addressed to its own signer."""
    keys = draw(keysets((A, B, E, F)))
    body = Delegation(
        network=NETWORK,
        scope=draw(st.sampled_from([*COVERS])),
        at=AT,
        version=(version := draw(st.integers(1, 3))),
        prev=None if version == 1 else HASH,
        stewards=tuple(steward for steward in STEWARDS if steward.key in keys),
        roles=tuple(draw(st.lists(st.sampled_from((*DELEGABLE_ROLES, "mayor")), unique=True))),
        members_max=draw(st.sampled_from((0, 1, 2, 1000))),
        until=draw(st.none() | st.sampled_from((0, NOW - 3 * DAY, NOW - DAY, NOW + DAY))),
    )
    signer = draw(st.sampled_from((A, B, E, F)))
    return SignedDelegation(body, frozenset([signer.key]), sha256(repr(body).encode()).hexdigest())


def signed_lists(max_size: int) -> st.SearchStrategy[list[SignedDelegation]]:
    return st.lists(delegations(), max_size=max_size, unique_by=lambda delegation: delegation.hash)


@st.composite
def revocations(draw: st.DrawFn) -> Revocation:
    scope = draw(st.sampled_from([*COVERS]))
    key = draw(st.sampled_from((A, E, F))).key
    return Revocation(network=NETWORK, scope=scope, key=key, at=AT)


@st.composite
def rich_roots(draw: st.DrawFn) -> Root:
    """Generate a root in which two keys each hold every role but `root`."""
    root = draw(roots((A, B, E)))
    scope = draw(st.sampled_from(("*", "*", "acme")))
    all_roles = tuple(Role(role=role, scope=scope, keys=(A.key, B.key)) for role in ROLES[1:])
    return replace(root, roles=(*root.roles, *all_roles))


# -------------------------------------------------------------------------------------- properties


def test_signing_rules_match_specification_table() -> None:
    """AUTH-4, AUTH-16."""
    assert SIGNING_ROLES == AUTHORITY_TABLE
    assert {get_document_action(body) for body in BODIES} == AUTHORITY_TABLE.keys() - {"root"}


@pytest.mark.parametrize("scope", COVERS)
@pytest.mark.parametrize("role", ROLES)
def test_steward_grant_authorizes_only_the_granted_role_within_the_granted_scope(
    role: str, scope: str
) -> None:
    """AUTH-4."""
    roles = (Role(role="root", keys=(B.key,)), Role(role=role, scope=scope, keys=(A.key,)))
    root = Root(version=1, at=AT, stewards=STEWARDS, roles=roles)
    trust = build_root_trust(NETWORK, root, make_digest(root))
    accepted, refused = check_against_oracle(trust, build_oracle_state(root), (A, P))
    assert accepted == sum(
        AUTHORITY_TABLE[get_document_action(body)] == role
        and get_document_scope(body) in COVERS[scope]
        and not (isinstance(body, Delegation) and body.roles)
        for body in BODIES
    )
    assert accepted + refused == 3 * len(BODIES)


@pytest.mark.integration
@settings(max_examples=scaled_examples(60))
@given(roots())
def test_steward_rights_from_root_document_match_reference_implementation(root: Root) -> None:
    """AUTH-4, AUTH-14, AUTH-15, AUTH-16, ROOT-11."""
    trust = extend_trust(build_root_trust(NETWORK, root, make_digest(root)), (), (), NOW)
    check_against_oracle(trust, build_oracle_state(root, now=NOW), (A, B, C, P))


@settings(max_examples=scaled_examples(100))
@given(
    rich_roots(),
    signed_lists(max_size=8),
    st.lists(revocations(), max_size=3),
    st.sampled_from((AT, NOW)),
)
@pytest.mark.slow
def test_steward_rights_after_delegations_and_revocations_match_reference_implementation(
    root: Root, signed: list[SignedDelegation], revoked: list[Revocation], now: int
) -> None:
    """AUTH-4, AUTH-14 to AUTH-16, AUTH-18, AUTH-19."""
    trust = extend_trust(build_root_trust(NETWORK, root, make_digest(root)), signed, revoked, now)
    check_against_oracle(trust, build_oracle_state(root, signed, revoked, now), (A, B, E, F))


@pytest.mark.integration
@settings(max_examples=scaled_examples(300))
@given(
    rich_roots(),
    signed_lists(max_size=10),
    st.lists(revocations(), max_size=4),
    st.randoms(use_true_random=False),
)
def test_steward_rights_match_reference_implementation_in_any_document_order(
    root: Root, signed: list[SignedDelegation], revoked: list[Revocation], rng: random.Random
) -> None:
    """AUTH-18."""
    base = build_root_trust(NETWORK, root, make_digest(root))
    trust = extend_trust(base, signed, revoked, NOW)
    oracle = build_oracle_state(root, signed, revoked, NOW)
    assert {
        OracleGrant(
            grant.role,
            grant.scope,
            grant.keys,
            grant.members_max,
            float("inf") if grant.until is None else grant.until,
            grant.is_delegated,
        )
        for grant in trust.grants
    } == set(oracle.grants)
    for _ in range(4):
        rng.shuffle(signed)
        rng.shuffle(revoked)
        assert extend_trust(base, signed, [*revoked, *revoked[:1]], NOW) == trust


@pytest.mark.integration
@settings(max_examples=scaled_examples(150))
@given(
    rich_roots(),
    signed_lists(max_size=6),
    st.lists(revocations(), max_size=2),
    st.lists(st.tuples(st.integers(0, len(BODIES) - 1), st.integers(1, 3)), max_size=20),
    st.randoms(use_true_random=False),
)
def test_which_steward_documents_take_effect_does_not_depend_on_their_arrival_order(
    root: Root,
    signed: list[SignedDelegation],
    revoked: list[Revocation],
    others: list[tuple[int, int]],
    rng: random.Random,
) -> None:
    """AUTH-17, HALT-1: authorized documents come first, then higher versions, then lower hashes."""
    everyone = [frozenset(entry.key for entry in group) for group in list_subsets((A, B, E, F))]
    stored = [_make_stored(root, NETWORK, frozenset((A.key,)))]
    stored += [_make_stored(entry.delegation, entry.hash, entry.keys) for entry in signed]
    stored += [
        _make_stored(entry, f"{n:063x}r", frozenset((A.key,))) for n, entry in enumerate(revoked)
    ]
    for n, (index, version) in enumerate(others):
        body = BODIES[index]
        if isinstance(body, Charter | Roster):
            body = replace(body, version=version)
        if not isinstance(body, Delegation | Revocation):
            stored.append(
                _make_stored(body, f"{rng.getrandbits(64):056x}{n:08x}", rng.choice(everyone))
            )
    effective = compute_effective_documents(NETWORK, stored, NOW)
    assert effective is not None
    for _ in range(4):
        rng.shuffle(stored)
        assert compute_effective_documents(NETWORK, stored, NOW) == effective
    oracle = build_oracle_state(root, signed, revoked, NOW)
    type_scopes = {
        (entry.type, entry.scope) for entry in stored if entry.number and entry.type != root.type
    }
    for type_scope in type_scopes:
        ranked = sorted(
            (entry for entry in stored if (entry.type, entry.scope) == type_scope),
            key=lambda entry: (-entry.number, entry.hash),
        )
        authorized = [
            entry for entry in ranked if is_authorized(oracle, entry.load_body(), entry.keys)
        ]
        assert effective.newest[type_scope] == (authorized or ranked)[0].hash
    effective_delegations = {
        digest
        for (type_, _), digest in effective.newest.items()
        if type_ == document_type_for_action("delegation")
    }
    delegated_scopes = {grant.scope for grant in oracle.grants if grant.is_delegated}
    assert delegated_scopes <= {
        entry.scope for entry in stored if entry.hash in effective_delegations
    }


def _make_stored(body: StewardBody, digest: str, keys: frozenset[str]) -> DocumentSummary:
    number = getattr(body, "version", 0)
    return DocumentSummary(body.type, get_document_scope(body), number, digest, keys, lambda: body)

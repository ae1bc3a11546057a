"""Selection of the effective root, newest documents and active halts from verified documents."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from soma_protocol.governance.documents import (
    Charter,
    Decision,
    Delegation,
    Order,
    Revocation,
    Role,
    Root,
    Steward,
)
from soma_protocol.governance.effective import (
    DocumentSummary,
    EffectiveDocuments,
    compute_effective_documents,
)
from soma_protocol.governance.trust import (
    DELEGABLE_ROLES,
    EXPIRY_GRACE_MS,
    ROLES,
    StewardBody,
    get_document_scope,
)
from soma_protocol.signing import Signer
from tests.support.samples import AT, NETWORK, SALT

KAY, LEE, EVE = (Signer(word * 32) for word in (b"k", b"l", b"e"))
CHARTER = ("soma/charter/1", "*")


def make_stored(body: StewardBody, digest: str, *signers: Signer) -> DocumentSummary:
    number = getattr(body, "version", 0)
    keys = frozenset(signer.key for signer in signers)
    return DocumentSummary(body.type, get_document_scope(body), number, digest, keys, lambda: body)


def make_root(
    version: int, prev: str | None, *signers: Signer, threshold: int = 1, **extra: Any
) -> Root:
    stewards = tuple(Steward(name="s", key=signer.key) for signer in signers)
    public_keys = tuple(signer.key for signer in signers)
    roles = tuple(Role(role=role, keys=public_keys, threshold=threshold) for role in ROLES)
    return Root(version=version, prev=prev, at=AT, stewards=stewards, roles=roles, **extra)


FIRST_ROOT = make_stored(make_root(1, None, KAY, LEE), NETWORK, KAY)


def make_charter(number: int, digest: str, signer: Signer) -> DocumentSummary:
    prev = None if number == 1 else "0" * 64
    return make_stored(Charter(network=NETWORK, version=number, prev=prev, at=AT), digest, signer)


def make_order(
    kind: str, digest: str, *signers: Signer, scope: str = "*", lifts: tuple[str, ...] = ()
) -> DocumentSummary:
    ms = 5 if kind == "pause" else None
    body = Order(
        network=NETWORK,
        order=kind,  # type: ignore[arg-type]
        scope=scope,
        salt=SALT,
        at=AT,
        lifts=lifts,
        duration_ms=ms,
    )
    return make_stored(body, digest, *signers)


def compute_effective(*documents: DocumentSummary, now: int = AT) -> EffectiveDocuments:
    effective = compute_effective_documents(NETWORK, documents, now)
    assert effective is not None
    return effective


# ------------------------------------------------------------------------------------ roots


def test_no_steward_document_takes_effect_without_the_networks_first_root_document() -> None:
    """ROOT-2."""
    assert compute_effective_documents(NETWORK, [], AT) is None
    assert (
        compute_effective_documents(
            NETWORK, [make_stored(make_root(2, NETWORK, KAY), "22", KAY)], AT
        )
        is None
    )
    assert compute_effective_documents("f" * 64, [FIRST_ROOT], AT) is None


def test_root_document_versions_after_a_missing_version_are_ignored() -> None:
    """ROOT-8."""
    second = make_stored(make_root(2, NETWORK, LEE), "22", KAY)
    third = make_stored(make_root(3, "22", KAY), "33", LEE)
    assert compute_effective(FIRST_ROOT, third).roots == (NETWORK,)
    assert compute_effective(third, second, FIRST_ROOT).roots == (NETWORK, "22", "33")
    assert compute_effective(third, second, FIRST_ROOT).trust.hash == "33"


def test_lower_hash_wins_between_two_root_documents_of_the_same_version() -> None:
    """ROOT-12: successors of the losing root are ignored."""
    winner, loser = (
        make_stored(make_root(2, NETWORK, LEE), digest, KAY) for digest in ("2a", "2b")
    )
    loser_successor = make_stored(make_root(3, "2b", KAY), "33", LEE)
    assert compute_effective(loser_successor, loser, winner, FIRST_ROOT).roots == (NETWORK, "2a")


# ------------------------------------------------------------------------------------ newest


def test_charter_by_current_steward_wins_over_higher_version_by_removed_steward() -> None:
    """AUTH-17: documents of withdrawn keys count only if there is no other."""
    old = make_charter(1, "c1", LEE)
    new = make_charter(2, "c2", LEE)
    evil = make_charter(9, "c9", KAY)
    assert compute_effective(FIRST_ROOT, old, new, evil).newest[CHARTER] == "c9"
    second = make_stored(make_root(2, NETWORK, LEE), "22", KAY)
    assert compute_effective(FIRST_ROOT, second, old, new, evil).newest[CHARTER] == "c2"
    assert compute_effective(FIRST_ROOT, second, evil).newest[CHARTER] == "c9"
    assert (
        compute_effective(FIRST_ROOT, second, evil, make_charter(1, "c0", KAY)).newest[CHARTER]
        == "c9"
    )
    assert (
        compute_effective(
            FIRST_ROOT, make_charter(2, "cb", KAY), make_charter(2, "ca", LEE)
        ).newest[CHARTER]
        == "ca"
    )


def test_stored_root_with_a_threshold_authorizes_no_steward() -> None:
    """AUTH-16."""
    second = make_stored(make_root(2, NETWORK, KAY, LEE, threshold=2), "22", KAY, LEE)
    assert not compute_effective(FIRST_ROOT, second).trust.may_sign("charter", "*", KAY.key)


def test_newest_authorized_delegation_of_steward_rights_takes_effect() -> None:
    """AUTH-17, AUTH-18."""

    def make_delegation(
        scope: str, version: int, to: Signer, digest: str, by: Signer
    ) -> DocumentSummary:
        stewards = (Steward(name="s", key=to.key),)
        body = Delegation(
            network=NETWORK,
            scope=scope,
            version=version,
            prev="0" * 64,
            at=AT,
            stewards=stewards,
            roles=DELEGABLE_ROLES,
        )
        return make_stored(body, digest, by)

    documents = [
        FIRST_ROOT,
        make_delegation("eu", 1, EVE, "d1", KAY),
        make_delegation("lab.eu", 1, KAY, "d2", KAY),
    ]
    documents.append(make_delegation("lab.eu", 2, EVE, "d3", EVE))
    type_scope = ("soma/delegation/1", "lab.eu")
    assert compute_effective(*documents).newest[type_scope] == "d2"
    documents.append(make_delegation("lab.eu", 2, EVE, "d4", KAY))
    assert compute_effective(*documents).newest[type_scope] == "d4"


def test_halts_revocations_and_approvals_are_not_tracked_as_replaceable_versions() -> None:
    """HALT-1: orders, revocations and decisions accumulate instead of replacing each other."""
    revoked = Revocation(network=NETWORK, scope="*", key=EVE.key, at=AT)
    approval = Decision(
        network=NETWORK, decision="approve", scope="*", subject="a" * 64, salt=SALT, at=AT
    )
    effective = compute_effective(
        FIRST_ROOT,
        make_stored(revoked, "r1", KAY),
        make_stored(approval, "y1", KAY),
        make_order("halt", "h1", KAY),
    )
    assert effective.newest == {("soma/root/1", "*"): NETWORK}


# ------------------------------------------------------------------------------------ halts


def test_resume_order_lifts_halts_in_its_scope_while_its_signer_is_authorized() -> None:
    """HALT-1."""
    halt = make_order("halt", "h1", KAY)
    pause = make_order("pause", "h2", LEE, scope="eu")
    lift = make_order("resume", "r1", KAY, lifts=("h1", "h2"))
    assert compute_effective(FIRST_ROOT, halt, pause).halts.keys() == {"h1", "h2"}
    assert compute_effective(lift, FIRST_ROOT, halt, pause).halts == {}
    narrow = make_order("resume", "r1", KAY, scope="eu", lifts=("h1", "h2"))
    assert compute_effective(FIRST_ROOT, halt, pause, narrow).halts.keys() == {"h1"}
    second = make_stored(make_root(2, NETWORK, LEE), "22", KAY)
    assert compute_effective(FIRST_ROOT, second, halt, pause, lift).halts.keys() == {"h1", "h2"}


def test_halt_signed_by_since_removed_steward_stays_active_until_resumed() -> None:
    """HALT-1."""
    second = make_stored(make_root(2, NETWORK, LEE), "22", KAY)
    halt = make_order("halt", "h1", KAY)
    assert compute_effective(FIRST_ROOT, second, halt).halts.keys() == {"h1"}
    assert (
        compute_effective(
            FIRST_ROOT, second, halt, make_order("resume", "r1", LEE, lifts=("h1",))
        ).halts
        == {}
    )


# ------------------------------------------------------------------------------------ when


@pytest.mark.parametrize("end", ["root", "delegation"])
def test_steward_rights_are_due_for_recomputation_right_after_expiry_grace_period_ends(
    end: str,
) -> None:
    """ROOT-11, AUTH-18."""
    expires_at = AT + 1_000
    delegation = Delegation(
        network=NETWORK,
        scope="eu",
        version=1,
        at=AT,
        roles=("order",),
        stewards=(Steward(name="eve", key=EVE.key),),
        until=expires_at,
    )
    body = FIRST_ROOT.load_body()
    assert isinstance(body, Root)
    documents = [FIRST_ROOT, make_stored(delegation, "d1", KAY)]
    if end == "root":
        documents = [make_stored(replace(body, until=expires_at), NETWORK, KAY)]
    before = compute_effective(*documents)
    assert before.recompute_at_ms == expires_at + EXPIRY_GRACE_MS + 1
    last = compute_effective(*documents, now=expires_at + EXPIRY_GRACE_MS)
    after = compute_effective(*documents, now=before.recompute_at_ms)
    assert last.trust == before.trust
    assert after.trust != before.trust
    assert (last.recompute_at_ms, after.recompute_at_ms) == (before.recompute_at_ms, None)
    assert after.newest == before.newest

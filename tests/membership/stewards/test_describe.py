"""Tests for the preview shown before signing: it is complete and warns of added permissions."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import fields, is_dataclass, replace
from typing import Any

import pytest

from peer.membership.stewards.describe import (
    describe_document,
)
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Budget,
    ClusterKey,
    Goal,
    KeptDocument,
    KeyBox,
    LinkedCluster,
    Location,
    PoolTerms,
    Rule,
    SquadSkill,
    Ticket,
)
from soma_protocol.governance.trust import BODY_TYPES, StewardBody
from tests.support.samples import (
    AT,
    CHARTER,
    CORE,
    DECISION,
    DELEGATION,
    DEPUTY,
    HALT,
    HASH,
    LIBRARIAN,
    NETWORK,
    REVOCATION,
    ROOT,
    ROSTER,
    STEWARD,
    TRUST,
)

RULE = Rule(effect="publish", kind="insight", verdict="approve")
BUDGET = Budget(resource="send", amount=30, window_ms=3_600_000)
SKILL = SquadSkill(squad="dev", name="release", text="Tag it.")
FULL = replace(CHARTER, policy=(RULE,), budgets=(BUDGET,), skills=(SKILL,))
BODIES: tuple[StewardBody, ...] = (
    ROOT,
    FULL,
    ROSTER,
    DELEGATION,
    replace(REVOCATION, kept_until=AT - 86_400_000),
    HALT,
    DECISION,
    replace(HALT, order="pause", duration_ms=7_200_000),
    replace(HALT, order="resume", lifts=(HASH,)),
)


def describe_changes(new: StewardBody, old: StewardBody) -> list[str]:
    """Return the description of a change without its title line."""
    return describe_document(new, old)[1:]


# `encrypted` is the ciphertext of other fields, or a flag that only the first root can set.
OMITTED_FIELDS = {"threshold", "encrypted", "type", "network", "at", "salt", "prev", "generation"}
ALTERNATIVE_VALUES: dict[str, Any] = {
    "key": LIBRARIAN.key,
    "encryption": LIBRARIAN.key,
    "state": "retired",
    "until": AT,
    "kept_until": AT,
    "subject": "1" * 64,
    "decision": "deny",
    "order": "halt",
    "reason": "why not",
    "verdict": "allowed",
    "kind": "*",
    "cluster": "other",
    "share": "/mnt/new",
    "lifts": ("1" * 64,),
    "stewards": ROOT.stewards[:1],
    "linked": (LinkedCluster(cluster="eu", root="a" * 26),),
    "unlinked": ("eu",),
    "cluster_key": ClusterKey(id=HASH, boxes=()),
    "tickets": (
        Ticket(
            name="nova",
            key=DEPUTY.key,
            until=AT,
            admitter="core",
            admitter_key=CORE.key,
            admitter_epoch="a" * 26,
        ),
        Ticket(
            name="pool",
            key=LIBRARIAN.key,
            purpose="pool",
            roles=("squad/dev",),
            until=AT,
            pool=PoolTerms(size=2, lease_ms=600_000),
        ),
    ),
    "keep": (KeptDocument(hash=HASH, keys=(LIBRARIAN.key,)),),
    "revoked": (LIBRARIAN.key,),
    "locations": (Location(cluster="lab", share="/mnt/new"),),
}


def iter_variants(part: Any) -> Iterator[tuple[str, Any]]:
    """Yield copies of a document that each differ in one field, including nested ones."""
    for field in fields(part):
        value = getattr(part, field.name)
        if field.name in OMITTED_FIELDS:
            continue
        if isinstance(value, tuple) and value and is_dataclass(value[0]):
            for name, variant in iter_variants(value[0]):
                yield f"{field.name}.{name}", replace(part, **{field.name: (variant, *value[1:])})
            yield field.name, replace(part, **{field.name: value[1:]})
        elif field.name in ALTERNATIVE_VALUES:
            yield field.name, replace(part, **{field.name: ALTERNATIVE_VALUES[field.name]})
        elif isinstance(value, int):
            yield field.name, replace(part, **{field.name: value + 1})
        elif isinstance(value, str):
            yield field.name, replace(part, **{field.name: "eu" if value != "eu" else "us"})
        elif isinstance(value, tuple):
            yield field.name, replace(part, **{field.name: (*value, "more")})


@pytest.mark.parametrize("body", BODIES, ids=lambda body: type(body).__name__)
def test_signing_preview_changes_when_any_document_field_changes(body: StewardBody) -> None:
    """Signing times, salts, generations and predecessor hashes are exempt (GOAL-3)."""
    assert {type(entry) for entry in BODIES} == set(BODY_TYPES.values())
    lines = describe_document(body)
    assert not [line for line in lines if "\n" in line]
    variants = dict(iter_variants(body))
    assert {name.partition(".")[0] for name in variants} >= {
        entry.name
        for entry in fields(body)
        if entry.name not in {*OMITTED_FIELDS, "duration_ms", "reuse_count"}
    }
    for name, variant in variants.items():
        if variant == body or getattr(variant, "find_inconsistency", lambda: None)():
            continue
        assert describe_document(variant) != lines, name
        if hasattr(body, "version") and name not in ("version", "scope", "cluster"):
            assert describe_changes(variant, body) != describe_changes(body, body), name


def test_signing_preview_shows_a_new_cluster_key_and_unexpected_holders() -> None:
    box = KeyBox(key=CORE.key, box="A" * 107)
    key = ClusterKey(id=HASH, boxes=(box,))
    old = replace(ROSTER, cluster_key=key)
    variants = [
        key,
        replace(key, id="1" * 64),
        replace(key, boxes=()),
        replace(key, boxes=(box, replace(box, key=DEPUTY.key))),
    ]
    previews = {tuple(describe_changes(replace(old, cluster_key=new), old)) for new in variants}
    assert len(previews) == len(variants)


def test_signing_preview_shows_that_a_root_is_a_reset() -> None:
    assert describe_changes(replace(ROOT, generation=1), ROOT) != describe_changes(ROOT, ROOT)


def test_newlines_in_charter_texts_cannot_forge_lines_in_signing_preview() -> None:
    body = replace(CHARTER, goals=(Goal(id="a", text="A.\nvalue: B."),), values=("C.\n\nD.",))
    assert describe_document(body)[1:] == ["goal a: A. value: B.", "value: C. D."]


def test_signing_preview_lists_changes_since_the_previous_version() -> None:
    new = replace(FULL, version=2, values=("Kindness.",))
    assert describe_changes(new, FULL) == ["removed: value: Honesty.", "new: value: Kindness."]
    ordered = replace(FULL, policy=(Rule(effect="*", verdict="approve"), RULE))
    assert len(describe_changes(replace(ordered, policy=ordered.policy[::-1]), ordered)) == 4


# Labels and previous versions


def sign_document(body: StewardBody) -> verify.StewardDocument:
    """Sign and verify a document as the sample steward."""
    return verify.verify_document(verify.sign_document(body, NETWORK, STEWARD), TRUST)

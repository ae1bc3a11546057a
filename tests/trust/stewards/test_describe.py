"""Tests for the preview shown before signing: it is complete and warns of added permissions."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import fields, is_dataclass, replace
from typing import Any

import pytest

from peer.trust.stewards.describe import (
    WarningLine,
    describe_document,
    describe_new_version,
    format_key_fingerprint,
)
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Budget,
    Charter,
    ClusterKey,
    Goal,
    KeyBox,
    LinkedCluster,
    Location,
    Member,
    MemberKey,
    PoolTerms,
    Role,
    Rule,
    SquadSkill,
    Steward,
    Ticket,
    VotableKey,
)
from soma_protocol.governance.effective import STRICTNESS, Policy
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
VOTABLE = VotableKey(key="retry.ms", cluster="lab.eu", roster=4)
SKILL = SquadSkill(squad="dev", name="release", text="Tag it.")
FULL = replace(CHARTER, policy=(RULE,), budgets=(BUDGET,), votable=(VOTABLE,), skills=(SKILL,))
BOTH = (STEWARD.key, DEPUTY.key)
BODIES: tuple[StewardBody, ...] = (
    ROOT,
    FULL,
    ROSTER,
    DELEGATION,
    REVOCATION,
    HALT,
    DECISION,
    replace(HALT, order="pause", duration_ms=7_200_000),
    replace(HALT, order="resume", lifts=(HASH,)),
)


def describe_changes(new: StewardBody, old: StewardBody) -> list[str]:
    """Return the description of a change without its title line."""
    return describe_document(new, old)[1:]


def list_warnings(lines: list[str]) -> list[str]:
    """Return the warning lines without their prefix."""
    return [line.removeprefix("WARNING: ") for line in lines if isinstance(line, WarningLine)]


# Completeness

# `encrypted` is the ciphertext of other fields, or a flag that only the first root can set.
OMITTED_FIELDS = {"threshold", "encrypted", "type", "network", "at", "salt", "prev", "generation"}
ALTERNATIVE_VALUES: dict[str, Any] = {
    "key": LIBRARIAN.key,
    "encryption": LIBRARIAN.key,
    "state": "retired",
    "until": AT,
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
    new = replace(
        FULL,
        version=2,
        goals=(replace(CHARTER.goals[0], state="retired", reason="done"),),
        values=("Kindness.", "Honesty."),
        policy=(Rule(effect="*", verdict="approve"), RULE),
    )
    assert describe_document(new, FULL) == [
        "charter of the whole network, version 2",
        "changed: goal understand: Understand drives. (retired because done);"
        " before: Understand drives.",
        "new: value: Kindness.",
        "new: rule 1: anything: needs approval",
    ]
    assert "removed: value: Kindness." in describe_changes(FULL, new)
    (reordered,) = describe_changes(replace(new, policy=new.policy[::-1]), new)
    assert "order of the entries" in reordered
    assert describe_changes(replace(FULL, version=2), FULL) == ["no changes from version 1"]
    assert describe_document(replace(ROSTER, members=()))[1:] == ["the document is empty"]


def test_signing_preview_warns_when_role_moves_between_stewards_with_same_name() -> None:

    namesakes = (Steward(name="ada", key=STEWARD.key), Steward(name="ada", key=DEPUTY.key))
    first, second = (
        replace(ROOT, version=2, stewards=namesakes, roles=(Role(role="root", keys=(key,)),))
        for key in BOTH
    )
    assert len(list_warnings(describe_changes(second, first))) == 1


# Warnings


def make_root(*keys: str) -> StewardBody:
    """Build a root whose `root` role has these keys."""
    return replace(ROOT, version=2, roles=(Role(role="root", keys=keys),))


def make_roster(*keys: MemberKey, **fields: Any) -> StewardBody:
    """Build a roster whose only member has these keys."""
    return replace(ROSTER, members=(Member(name="core", keys=keys, **fields),))


def make_charter(*rules: str, **fields: Any) -> Charter:
    """Build a charter from rules written as "EFFECT KIND VERDICT"."""
    parts = (rule.split() for rule in rules)
    policy = tuple(
        Rule(effect=effect, kind=kind, verdict=verdict) for effect, kind, verdict in parts
    )
    return replace(CHARTER, policy=policy, **fields)


ACTIVE = MemberKey(key=CORE.key)
RETIRED = replace(ACTIVE, state="retired")
STOLEN = replace(ACTIVE, state="compromised")


@pytest.mark.parametrize(
    ("stricter", "looser"),
    [
        (make_root(STEWARD.key), make_root(*BOTH)),
        (make_root(STEWARD.key), make_root(DEPUTY.key)),
        (replace(ROOT, stewards=ROOT.stewards[:1]), ROOT),
        (replace(ROOT, until=AT), replace(ROOT, until=None)),
        (replace(DELEGATION, roles=("roster",)), DELEGATION),
        (replace(DELEGATION, roles=()), DELEGATION),
        (replace(DELEGATION, members_max=5), DELEGATION),
        (replace(DELEGATION, until=AT), replace(DELEGATION, until=AT + 1_000_000)),
        (make_roster(STOLEN), make_roster(RETIRED)),
        (make_roster(STOLEN), make_roster(ACTIVE)),
        (make_roster(RETIRED), make_roster(ACTIVE)),
        (make_roster(ACTIVE), make_roster(ACTIVE, roles=("steward",))),
        (make_charter(), make_charter(votable=(VOTABLE,))),
        (make_charter("publish insight approve"), make_charter()),
        (make_charter("publish insight forbidden"), make_charter("publish insight notice")),
        (make_charter("* * forbidden"), make_charter("* * approve")),
        (make_charter("* * approve"), make_charter("send note allowed", "* * approve")),
        (make_charter("* note forbidden"), make_charter("send note forbidden")),
        (
            make_charter("send * later"),
            make_charter("send * allowed"),
        ),  # An unknown verdict forbids.
        # The first matching rule applies, so reordering alone can allow more.
        (
            make_charter("send * forbidden", "* * allowed"),
            make_charter("* * allowed", "send * forbidden"),
        ),
        (make_charter(budgets=(BUDGET,)), make_charter()),
        (make_charter(budgets=(BUDGET,)), make_charter(budgets=(replace(BUDGET, amount=31),))),
        (
            make_charter(budgets=(BUDGET,)),
            make_charter(budgets=(replace(BUDGET, window_ms=3_599_999),)),
        ),
        (
            make_charter(budgets=(BUDGET,)),
            make_charter(budgets=(replace(BUDGET, window_ms=0, amount=1),)),
        ),
        (
            make_charter(budgets=(BUDGET,)),
            make_charter(budgets=(replace(BUDGET, resource="publish"),)),
        ),
    ],
)
def test_signing_preview_warns_of_added_permission_but_not_of_removed_one(
    stricter: StewardBody, looser: StewardBody
) -> None:
    assert list_warnings(describe_changes(looser, stricter))
    assert (
        not list_warnings(describe_changes(stricter, looser))
        or looser == make_root(DEPUTY.key)
        or "budgets" in repr(stricter)
    )


def test_signing_preview_warns_when_charter_changes_the_eligible_voters() -> None:
    other = make_charter(votable=(replace(VOTABLE, roster=5),))
    assert list_warnings(describe_changes(other, make_charter(votable=(VOTABLE,))))


def test_signing_preview_warns_of_first_delegation_but_not_of_first_root() -> None:
    assert list_warnings(describe_document(DELEGATION))
    assert not list_warnings(describe_document(ROOT))


@pytest.mark.parametrize(
    "budget",
    [
        replace(BUDGET, amount=29),
        replace(BUDGET, window_ms=3_600_001),
        Budget(resource="send", amount=15, window_ms=1_800_000),  # At most 30 per hour.
    ],
)
def test_signing_preview_does_not_warn_of_a_stricter_budget(budget: Budget) -> None:
    assert not list_warnings(
        describe_changes(make_charter(budgets=(budget,)), make_charter(budgets=(BUDGET,)))
    )


@pytest.mark.integration
def test_signing_preview_warns_exactly_when_policy_becomes_less_strict() -> None:
    """Compare with `Policy.evaluate` for many pairs of two-rule charters."""
    all_rules = [
        f"{effect} {kind} {verdict}"
        for effect in ("*", "send")
        for kind in ("*", "note")
        for verdict in ("allowed", "notice", "forbidden")
    ]
    lists = [(first, second) for first in all_rules for second in all_rules]
    cases = [(effect, kind) for effect in ("send", "publish") for kind in ("note", "insight")]
    seen = set()
    for old in lists[::5]:
        for new in lists[::7]:
            before, after = (Policy((make_charter(*rules),)) for rules in (old, new))
            milder = any(
                STRICTNESS.index(after.evaluate(*case).verdict)
                < STRICTNESS.index(before.evaluate(*case).verdict)
                for case in cases
            )
            assert (
                bool(list_warnings(describe_changes(make_charter(*new), make_charter(*old))))
                is milder
            )
            seen.add(milder)
    assert seen == {True, False}


def test_signing_preview_warns_of_misspelled_names_in_policy_or_budget() -> None:
    misspelled = make_charter("pubish * forbidden", "publish insigt forbidden")
    misspelled = replace(
        misspelled, budgets=(replace(BUDGET, resource="sned"), replace(BUDGET, resource="tokens"))
    )
    warnings = list_warnings(describe_document(misspelled))
    assert [word for word in ("pubish", "insigt", "sned") if word in " ".join(warnings)]
    assert len(warnings) == 3
    assert not list_warnings(describe_document(make_charter("forward insight forbidden"))), (
        "bridges enforce the forward effect"
    )


# Labels and previous versions


def sign_document(body: StewardBody) -> verify.StewardDocument:
    """Sign and verify a document as the sample steward."""
    return verify.verify_document(verify.sign_document(body, NETWORK, STEWARD), TRUST)


def test_signing_preview_names_the_keys_and_orders_a_document_refers_to() -> None:
    documents = [sign_document(ROSTER), sign_document(HALT)]
    revoked = replace(REVOCATION, key=CORE.key, reason="stolen")
    assert describe_new_version(revoked, documents)[0] == (
        f"revokes the key {format_key_fingerprint(CORE.key)} of core@lab.eu"
        " for the whole network: stolen"
    )
    resume = replace(HALT, order="resume", scope="*", reason="", lifts=(documents[1].hash, HASH))
    assert describe_new_version(resume, documents) == [
        "resumes the whole network",
        "lifts the halt of lab.eu: rest",
        "lifts the order 0000000000000000",
    ]


def test_document_is_compared_with_previous_version_of_same_type_and_scope() -> None:
    second = replace(FULL, version=2, prev=HASH, goals=())
    documents = [
        sign_document(FULL),
        sign_document(second),
        sign_document(replace(FULL, scope="eu")),
        sign_document(ROSTER),
    ]
    third = replace(second, version=3, goals=(Goal(id="new", text="New."),))
    assert describe_new_version(third, documents)[1:] == ["new: goal new: New."]
    assert describe_new_version(replace(FULL, scope="us"), documents) == describe_document(
        replace(FULL, scope="us")
    )
    assert describe_new_version(ROSTER, documents) == describe_document(ROSTER), (
        "not compared with itself"
    )

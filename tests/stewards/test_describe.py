"""What a steward is about to sign, in plain words: nothing left out, and every widening marked."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import fields, is_dataclass, replace
from typing import Any

import pytest

from peer.stewards.describe import (
    WARNING,
    describe_document,
    describe_new_version,
    format_key_fingerprint,
)
from soma_protocol.governance import verify
from soma_protocol.governance.documents import (
    Budget,
    Charter,
    Goal,
    LinkedCluster,
    Member,
    MemberKey,
    Role,
    Rule,
    Steward,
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
BUDGET = Budget(what="send", amount=30, ms=3_600_000)
VOTABLE = VotableKey(key="retry.ms", cluster="lab.eu", roster=4)
FULL = replace(CHARTER, policy=(RULE,), budgets=(BUDGET,), votable=(VOTABLE,))
BOTH = (STEWARD.key, DEPUTY.key)
BODIES: tuple[StewardBody, ...] = (
    ROOT,
    FULL,
    ROSTER,
    DELEGATION,
    REVOCATION,
    HALT,
    DECISION,
    replace(HALT, order="pause", ms=7_200_000),
    replace(HALT, order="resume", lifts=(HASH,)),
)


def changes(new: StewardBody, old: StewardBody) -> list[str]:
    """What is said but for the first line."""
    return describe_document(new, old)[1:]


def warned(lines: list[str]) -> list[str]:
    return [line.removeprefix(WARNING) for line in lines if line.startswith(WARNING)]


# --------------------------------------------------------------------------- nothing left out

UNSAID = {"type", "network", "at", "salt", "prev"}
OTHERWISE: dict[str, Any] = {
    "key": LIBRARIAN.key,
    "encryption": LIBRARIAN.key,
    "state": "retired",
    "until": AT,
    "of": "1" * 64,
    "decision": "deny",
    "order": "halt",
    "because": "why not",
    "verdict": "free",
    "kind": "*",
    "cluster": "other",
    "share": "/mnt/new",
    "lifts": ("1" * 64,),
    "stewards": ROOT.stewards[:1],
    "linked": (LinkedCluster(cluster="eu", root="a" * 26),),
    "disowned": ("1" * 64,),
}


def otherwise(part: Any) -> Iterator[tuple[str, Any]]:
    """A part of a document, each of its members once with another value, whatever it is in."""
    for field in fields(part):
        value = getattr(part, field.name)
        if field.name in UNSAID:
            continue
        if isinstance(value, tuple) and value and is_dataclass(value[0]):
            for name, other in otherwise(value[0]):
                yield f"{field.name}.{name}", replace(part, **{field.name: (other, *value[1:])})
            yield field.name, replace(part, **{field.name: value[1:]})
        elif field.name in OTHERWISE:
            yield field.name, replace(part, **{field.name: OTHERWISE[field.name]})
        elif isinstance(value, int):
            yield field.name, replace(part, **{field.name: value + 1})
        elif isinstance(value, str):
            yield field.name, replace(part, **{field.name: "eu" if value != "eu" else "us"})
        elif isinstance(value, tuple):
            yield field.name, replace(part, **{field.name: (*value, "more")})


@pytest.mark.parametrize("body", BODIES, ids=lambda body: type(body).__name__)
def test_nothing_that_a_document_says_is_left_out(body: StewardBody) -> None:
    """GOAL-3: but times of signing, salts and hashes of former versions."""
    assert {type(one) for one in BODIES} == set(BODY_TYPES.values())
    lines = describe_document(body)
    assert not [line for line in lines if "\n" in line]
    said = dict(otherwise(body))
    assert {name.partition(".")[0] for name in said} >= {
        one.name for one in fields(body) if one.name not in {*UNSAID, "ms", "reused"}
    }
    for name, other in said.items():
        if other == body or getattr(other, "fault", lambda: None)():
            continue
        assert describe_document(other) != lines, name
        if hasattr(body, "version") and name not in ("version", "scope", "cluster"):
            assert changes(other, body) != changes(body, body), name


def test_texts_of_others_stay_on_their_line() -> None:
    body = replace(CHARTER, goals=(Goal(id="a", text="A.\nvalue: B."),), values=("C.\n\nD.",))
    assert describe_document(body)[1:] == ["goal a: A. value: B.", "value: C. D."]


def test_a_new_version_is_told_by_its_differences() -> None:
    new = replace(
        FULL,
        version=2,
        goals=(replace(CHARTER.goals[0], state="retired", because="done"),),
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
    assert "gone: value: Kindness." in changes(FULL, new)
    (turned,) = changes(replace(new, policy=new.policy[::-1]), new)
    assert "another order" in turned
    assert changes(replace(FULL, version=2), FULL) == ["it says the same as version 1"]
    assert describe_document(replace(ROSTER, members=()))[1:] == ["it says nothing yet"]


def test_two_of_one_name_are_told_apart() -> None:
    """Else a role could go from one to the other unseen."""
    twins = (Steward(name="ada", key=STEWARD.key), Steward(name="ada", key=DEPUTY.key))
    one, two = (
        replace(ROOT, version=2, stewards=twins, roles=(Role(role="root", keys=(key,)),))
        for key in BOTH
    )
    assert len(warned(changes(two, one))) == 1


# ------------------------------------------------------------------------- what allows more


def root(*keys: str, threshold: int = 1) -> StewardBody:
    return replace(ROOT, version=2, roles=(Role(role="root", keys=keys, threshold=threshold),))


def roster(*keys: MemberKey, **more: Any) -> StewardBody:
    return replace(ROSTER, members=(Member(name="core", keys=keys, **more),))


def charter(*rules: str, **more: Any) -> Charter:
    parts = (one.split() for one in rules)
    policy = tuple(Rule(effect=effect, kind=kind, verdict=word) for effect, kind, word in parts)
    return replace(CHARTER, policy=policy, **more)


ACTIVE = MemberKey(key=CORE.key)
RETIRED = replace(ACTIVE, state="retired")
STOLEN = replace(ACTIVE, state="compromised")


@pytest.mark.parametrize(
    ("less", "more"),
    [
        (root(*BOTH, threshold=2), root(*BOTH)),
        (root(STEWARD.key), root(*BOTH)),
        (root(STEWARD.key), root(DEPUTY.key)),
        (replace(ROOT, stewards=ROOT.stewards[:1]), ROOT),
        (replace(ROOT, until=AT), replace(ROOT, until=None)),
        (replace(DELEGATION, roles=("roster",)), DELEGATION),
        (replace(DELEGATION, roles=()), DELEGATION),
        (replace(DELEGATION, members_max=5), DELEGATION),
        (replace(DELEGATION, until=AT), replace(DELEGATION, until=AT + 1_000_000)),
        (roster(STOLEN), roster(RETIRED)),
        (roster(STOLEN), roster(ACTIVE)),
        (roster(RETIRED), roster(ACTIVE)),
        (roster(ACTIVE), roster(ACTIVE, roles=("steward",))),
        (charter(), charter(votable=(VOTABLE,))),
        (charter("publish insight approve"), charter()),
        (charter("publish insight forbidden"), charter("publish insight notice")),
        (charter("* * forbidden"), charter("* * approve")),
        (charter("* * approve"), charter("send note free", "* * approve")),
        (charter("* note forbidden"), charter("send note forbidden")),
        (charter("send * later"), charter("send * free")),  # an unknown verdict forbids
        # of several that fit the first holds: the order alone can widen
        (charter("send * forbidden", "* * free"), charter("* * free", "send * forbidden")),
        (charter(budgets=(BUDGET,)), charter()),
        (charter(budgets=(BUDGET,)), charter(budgets=(replace(BUDGET, amount=31),))),
        (charter(budgets=(BUDGET,)), charter(budgets=(replace(BUDGET, ms=3_599_999),))),
        (charter(budgets=(BUDGET,)), charter(budgets=(replace(BUDGET, ms=0, amount=1),))),
        (charter(budgets=(BUDGET,)), charter(budgets=(replace(BUDGET, what="publish"),))),
    ],
)
def test_what_allows_more_is_marked_and_what_allows_less_is_not(
    less: StewardBody, more: StewardBody
) -> None:
    assert warned(changes(more, less))
    assert not warned(changes(less, more)) or more == root(DEPUTY.key) or "budgets" in repr(less)


def test_another_votes_roster_is_marked_too() -> None:
    other = charter(votable=(replace(VOTABLE, roster=5),))
    assert warned(changes(other, charter(votable=(VOTABLE,))))


def test_two_who_must_sign_together_are_no_more_than_one_of_them() -> None:
    assert not warned(changes(root(*BOTH, threshold=2), root(STEWARD.key)))


def test_who_gets_rights_for_the_first_time_is_marked_but_not_who_founds_a_network() -> None:
    assert warned(describe_document(DELEGATION))
    assert not warned(describe_document(ROOT))


@pytest.mark.parametrize(
    "budget",
    [
        replace(BUDGET, amount=29),
        replace(BUDGET, ms=3_600_001),
        Budget(what="send", amount=15, ms=1_800_000),  # twice 15 in an hour
    ],
)
def test_a_stricter_limit_is_not_marked(budget: Budget) -> None:
    assert not warned(changes(charter(budgets=(budget,)), charter(budgets=(BUDGET,))))


def test_a_warning_comes_exactly_where_the_policy_itself_is_milder() -> None:
    """By `Policy.rule`, for every pair of two rules out of a small world."""
    world = [
        f"{effect} {kind} {verdict}"
        for effect in ("*", "send")
        for kind in ("*", "note")
        for verdict in ("free", "notice", "forbidden")
    ]
    lists = [(one, two) for one in world for two in world]
    cases = [(effect, kind) for effect in ("send", "publish") for kind in ("note", "insight")]
    seen = set()
    for old in lists[::5]:
        for new in lists[::7]:
            before, after = (Policy((charter(*rules),)) for rules in (old, new))
            milder = any(
                STRICTNESS.index(after.evaluate(*case).verdict)
                < STRICTNESS.index(before.evaluate(*case).verdict)
                for case in cases
            )
            assert bool(warned(changes(charter(*new), charter(*old)))) is milder
            seen.add(milder)
    assert seen == {True, False}


def test_what_binds_nothing_is_marked() -> None:
    slips = charter("pubish * forbidden", "publish insigt forbidden")
    slips = replace(slips, budgets=(replace(BUDGET, what="sned"), replace(BUDGET, what="tokens")))
    found = warned(describe_document(slips))
    assert [word for word in ("pubish", "insigt", "sned") if word in " ".join(found)]
    assert len(found) == 3
    assert not warned(describe_document(charter("carry insight forbidden"))), "links obey that"


# ------------------------------------------------------------------------------- by its name


def made(body: StewardBody) -> verify.StewardDocument:
    return verify.verify_document(verify.sign_document(body, NETWORK, STEWARD), TRUST)


def test_keys_and_orders_are_called_by_what_they_are() -> None:
    documents = [made(ROSTER), made(HALT)]
    revoked = replace(REVOCATION, key=CORE.key, because="stolen")
    assert describe_new_version(revoked, documents)[0] == (
        f"revokes the key {format_key_fingerprint(CORE.key)} of core@lab.eu for the whole network: stolen"
    )
    resume = replace(HALT, order="resume", scope="*", because="", lifts=(documents[1].digest, HASH))
    assert describe_new_version(resume, documents) == [
        "resumes the whole network",
        "lifts the halt of lab.eu: rest",
        "lifts the order 0000000000000000",
    ]
    denied = replace(DECISION, decision="deny", because="too dear")
    assert describe_new_version(
        denied, documents, labels={DECISION.of: "the message 6mzn53hr"}
    ) == ["denies for core@lab.eu: too dear", "it is the message 6mzn53hr"]


def test_the_last_version_of_its_type_and_scope_is_what_a_document_is_measured_by() -> None:
    second = replace(FULL, version=2, prev=HASH, goals=())
    documents = [made(FULL), made(second), made(replace(FULL, scope="eu")), made(ROSTER)]
    third = replace(second, version=3, goals=(Goal(id="new", text="New."),))
    assert describe_new_version(third, documents)[1:] == ["new: goal new: New."]
    assert describe_new_version(replace(FULL, scope="us"), documents) == describe_document(
        replace(FULL, scope="us")
    )
    assert describe_new_version(ROSTER, documents) == describe_document(ROSTER), "never by itself"

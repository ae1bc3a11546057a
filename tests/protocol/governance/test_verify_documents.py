"""Verification of steward documents, with every signer and a violation of each rule."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from soma_protocol import limits, wire
from soma_protocol.canonical import decode, encode, encode_base64, sha256_hex
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Charter, Goal, Member, MemberKey, Role, Root, Steward
from soma_protocol.governance.trust import (
    BODY_TYPES,
    SIGNING_ROLES,
    StewardBody,
    build_root_trust,
    document_type_for_action,
    get_document_scope,
)
from soma_protocol.governance.verify import (
    StewardDocument,
    has_unknown_fields,
    sign_document,
    verify_first_root,
    verify_head,
)
from soma_protocol.signing import Signer, pre_auth_encode, sign_envelope
from tests.support.protocol_checks import verify_non_root_document
from tests.support.samples import (
    CHARTER,
    CHARTER_DATA,
    CLUSTER,
    CORE,
    DECISION,
    DELEGATION,
    DEPUTY,
    DOCUMENTS,
    HALT,
    HASH,
    HEAD_DATA,
    LIBRARIAN,
    NETWORK,
    ORDER_DATA,
    OTHER_NETWORK,
    REVOCATION,
    ROOT,
    ROOT_DATA,
    ROSTER,
    STEWARD,
    STRANGER,
    TRUST,
    make_signed_head,
)

BODIES: dict[str, StewardBody] = {
    body.type: body for body in (ROOT, CHARTER, ROSTER, HALT, DELEGATION, REVOCATION, DECISION)
}
SIGNERS = {
    "steward": STEWARD,
    "deputy": DEPUTY,
    "core": CORE,
    "librarian": LIBRARIAN,
    "stranger": STRANGER,
}
ALLOWED_SIGNERS = {
    "soma/root/1": {"steward"},
    "soma/charter/1": {"steward"},
    "soma/roster/1": {"steward"},
    "soma/order/1": {"steward", "deputy"},
    "soma/delegation/1": {"steward"},
    "soma/revocation/1": {"steward"},
    "soma/decision/1": {"steward"},
}


def verify(data: bytes, root: Root = ROOT, network: str = NETWORK) -> StewardDocument:
    return verify_non_root_document(data, build_root_trust(network, root, network))


def get_broken_rule(data: bytes, root: Root = ROOT, network: str = NETWORK) -> str:
    with pytest.raises(RuleError) as caught:
        verify(data, root, network)
    assert caught.value.reason.isprintable()
    return caught.value.rule


def sign_raw(
    body: StewardBody, signer: Signer = STEWARD, head: Any = None, **overrides: Any
) -> bytes:
    """Sign a body with some fields replaced, adding a matching head unless one is given."""
    value = {**wire.dump(body), **overrides}
    value = {name: field_value for name, field_value in value.items() if field_value is not None}
    digest = sha256_hex(pre_auth_encode(body.type, encode(value)))
    head_fields = {"hash": digest, "number": value.get("version", 0)}
    own_head = make_signed_head(body, signer, **head_fields)
    return sign_envelope(
        body.type, value, [signer], rest={"head": decode(own_head) if head is None else head}
    )


# Valid documents


@pytest.mark.parametrize("body", [CHARTER, ROSTER, HALT], ids=lambda body: body.type)
def test_signed_steward_document_verifies_and_exposes_its_metadata(body: StewardBody) -> None:
    """AUTH-1 to AUTH-6."""
    data = sign_document(body, NETWORK, STEWARD)
    document = verify(data)
    assert (document.type, document.body, document.data) == (body.type, body, data)
    assert document.keys == {STEWARD.key}
    assert (
        document.scope
        == {"charter": "*", "roster": CLUSTER, "order": CLUSTER}[body.type.split("/")[1]]
    )
    assert document.number == (0 if body is HALT else 1)
    assert document.hash == sha256_hex(pre_auth_encode(body.type, encode(decode(data)["signed"])))
    head = verify_head(encode(document.head), TRUST)
    assert (head.document_type, head.scope, head.number) == (
        body.type,
        document.scope,
        document.number,
    )
    assert head.hash == document.hash


def test_first_root_document_verifies_and_its_digest_is_the_network_id() -> None:
    """ROOT-1, ROOT-3."""
    for network in (None, NETWORK):
        document = verify_first_root(ROOT_DATA, network)
        assert (document.body, document.hash) == (ROOT, NETWORK)
        assert (document.type, document.scope, document.number) == ("soma/root/1", "*", 1)
        assert verify_head(encode(document.head), TRUST).hash == NETWORK


def test_every_steward_document_type_has_a_body_class_signing_rule_and_test_sample() -> None:
    assert BODY_TYPES.keys() == ALLOWED_SIGNERS.keys() == BODIES.keys()
    assert {document_type_for_action(action) for action in SIGNING_ROLES} == BODY_TYPES.keys()


@pytest.mark.parametrize("signer_name", SIGNERS)
@pytest.mark.parametrize("type_", ALLOWED_SIGNERS)
def test_each_document_type_is_accepted_only_from_keys_with_the_required_role(
    type_: str, signer_name: str
) -> None:
    """AUTH-4, HEAD-2."""
    data = sign_document(
        BODIES[type_], "" if BODIES[type_] is ROOT else NETWORK, SIGNERS[signer_name]
    )
    head = make_signed_head(BODIES[type_], SIGNERS[signer_name])
    try:
        document = verify_first_root(data, NETWORK) if BODIES[type_] is ROOT else verify(data)
        verify_head(head, TRUST)
    except RuleError as error:
        assert error.rule == "AUTH-4"
        assert signer_name not in ALLOWED_SIGNERS[type_]
        with pytest.raises(RuleError) as caught:
            verify_head(head, TRUST)
        assert caught.value.rule == "HEAD-2"
    else:
        assert signer_name in ALLOWED_SIGNERS[type_]
        assert document.keys == {SIGNERS[signer_name].key}


# ---------------------------------------------------------------------------------------- scopes

EU = replace(
    ROOT,
    roles=(
        Role(role="roster", scope=CLUSTER, keys=(STEWARD.key,)),
        Role(role="order", scope="core@lab.eu", keys=(STEWARD.key,)),
        Role(role="charter", scope="eu", keys=(STEWARD.key,)),
    ),
)
EU_TRUST = build_root_trust(NETWORK, EU, NETWORK)


@pytest.mark.parametrize(
    ("body", "allowed"),
    [
        (ROSTER, True),
        (replace(ROSTER, cluster="eu"), False),
        (replace(ROSTER, cluster="lab.us"), False),
        (replace(HALT, scope="core@lab.eu"), True),
        (replace(HALT, scope=CLUSTER), False),
        (replace(HALT, scope="*"), False),
        (replace(CHARTER, scope="eu"), True),
        (CHARTER, False),
    ],
)
def test_document_outside_signers_scope_is_rejected(body: StewardBody, allowed: bool) -> None:
    """AUTH-4, HEAD-2."""
    data = sign_document(body, NETWORK, STEWARD)
    if allowed:
        assert verify(data, EU).scope == get_document_scope(body)
        assert verify_head(make_signed_head(body), EU_TRUST).scope == get_document_scope(body)
    else:
        assert get_broken_rule(data, EU) == "AUTH-4"
        with pytest.raises(RuleError) as caught:
            verify_head(make_signed_head(body), EU_TRUST)
        assert caught.value.rule == "HEAD-2"


def test_unknown_steward_role_is_parsed_but_grants_nothing() -> None:
    """AUTH-4."""
    dreamers = replace(ROOT, roles=(Role(role="dreams", keys=(STEWARD.key,)),))
    assert wire.validate(Root, encode(wire.dump(dreamers)), "ROOT-1") == dreamers
    for data in (CHARTER_DATA, ORDER_DATA):
        assert get_broken_rule(data, dreamers) == "AUTH-4"


def test_steward_role_without_keys_authorizes_no_key() -> None:
    """AUTH-4."""
    empty = replace(ROOT, roles=(Role(role="charter", keys=()),))
    assert get_broken_rule(CHARTER_DATA, empty) == "AUTH-4"
    assert get_broken_rule(CHARTER_DATA, replace(ROOT, roles=())) == "AUTH-4"


# Invalid documents


@pytest.mark.parametrize(
    ("body", "overrides", "rule"),
    [
        (CHARTER, {"at": None}, "AUTH-1"),
        (CHARTER, {"version": 0}, "AUTH-1"),
        (CHARTER, {"scope": ""}, "AUTH-1"),
        (ROSTER, {"cluster": None}, "AUTH-1"),
        (ROSTER, {"members": [{"name": "core"}]}, "AUTH-1"),
        (HALT, {"order": "stop"}, "AUTH-1"),
        (HALT, {"salt": None}, "AUTH-1"),
        (HALT, {"scope": None}, "AUTH-1"),
        (HALT, {"scope": "Lab"}, "AUTH-1"),
        (HALT, {"lifts": [HASH] * (limits.lifts_max + 1)}, "AUTH-1"),
        (HALT, {"reason": "two\nlines"}, "AUTH-1"),
        (CHARTER, {"network": OTHER_NETWORK}, "AUTH-2"),
        (ROSTER, {"network": OTHER_NETWORK}, "AUTH-2"),
        (HALT, {"network": OTHER_NETWORK}, "AUTH-2"),
        (CHARTER, {"prev": HASH}, "AUTH-3"),
        (CHARTER, {"version": 2}, "AUTH-3"),
        (ROSTER, {"prev": HASH}, "AUTH-3"),
        (ROSTER, {"version": 2}, "AUTH-3"),
    ],
    ids=lambda value: getattr(value, "type", repr(value)[:40]),
)
def test_validly_signed_but_invalid_document_is_rejected(
    body: StewardBody, overrides: dict[str, Any], rule: str
) -> None:
    """AUTH-1 to AUTH-3."""
    assert get_broken_rule(sign_raw(body, **overrides)) == rule


def test_later_document_version_that_names_its_predecessors_hash_is_accepted() -> None:
    """AUTH-3."""
    assert verify(sign_raw(CHARTER)).number == 1
    assert verify(sign_raw(CHARTER, version=2, prev=HASH)).number == 2
    assert verify(sign_raw(ROSTER, version=7, prev=HASH)).number == 7


def test_unsorted_roster_is_rejected() -> None:
    """AUTH-12."""
    unsorted = (Member(name="b", keys=(MemberKey(key=CORE.key),)), Member(name="a", keys=()))
    assert (
        get_broken_rule(sign_document(replace(ROSTER, members=unsorted), NETWORK, STEWARD))
        == "AUTH-12"
    )
    sorted_roster = replace(ROSTER, members=unsorted[::-1])
    assert verify(sign_document(sorted_roster, NETWORK, STEWARD)).body == sorted_roster


def test_order_with_two_signatures_is_refused() -> None:
    """AUTH-4, AUTH-6, AUTH-16."""
    both = sign_document(HALT, NETWORK, DEPUTY, STEWARD)
    assert get_broken_rule(both) == "AUTH-16"
    assert get_broken_rule(sign_document(HALT, NETWORK, DEPUTY, CORE)) == "AUTH-4"
    value = {**decode(both), "head": decode(ORDER_DATA)["head"]}
    assert get_broken_rule(encode(value)) == "AUTH-6"


def test_signature_attributed_to_a_steward_but_made_with_another_key_is_rejected() -> None:
    """AUTH-5."""
    value = decode(CHARTER_DATA)
    message = pre_auth_encode("soma/charter/1", encode(value["signed"]))
    value["signatures"][0]["sig"] = encode_base64(CORE.sign(message))
    assert get_broken_rule(encode(value)) == "AUTH-5"
    value["signatures"] = decode(ORDER_DATA)["signatures"]  # These are the deputy's.
    assert get_broken_rule(encode(value)) == "AUTH-4"


def make_mismatched_heads() -> dict[str, Any]:
    """Return heads that do not belong to `CHARTER_DATA`, each with the rule it violates."""
    valid_head = decode(make_signed_head(CHARTER))
    foreign = {**valid_head, "signatures": decode(make_signed_head(CHARTER, CORE))["signatures"]}
    return {
        "of another document": (
            decode(make_signed_head(replace(CHARTER, version=2, prev=HASH))),
            "AUTH-6",
        ),
        "of another type": (
            decode(make_signed_head(CHARTER, document_type="soma/roster/1")),
            "AUTH-6",
        ),
        "of another scope": (decode(make_signed_head(CHARTER, scope="eu")), "AUTH-6"),
        "of another number": (decode(make_signed_head(CHARTER, number=2)), "AUTH-6"),
        "of another hash": (decode(make_signed_head(CHARTER, hash=HASH)), "AUTH-6"),
        "of another network": (decode(make_signed_head(CHARTER, network=OTHER_NETWORK)), "AUTH-6"),
        "of a peer": (decode(make_signed_head(CHARTER, CORE)), "AUTH-6"),
        "of a deputy": (decode(make_signed_head(CHARTER, DEPUTY)), "AUTH-6"),
        "with a peer's signature": (foreign, "AUTH-6"),
        "without form": ({**valid_head, "signed": {"type": "soma/head/1"}}, "HEAD-1"),
        "of no type": ({**valid_head, "signed": {}}, "ENV-7"),
        "nothing": ({}, "ENV-2"),
        "a text": ("head", "ENV-2"),
        "a list": ([valid_head], "ENV-2"),
    }


@pytest.mark.parametrize("case", make_mismatched_heads())
def test_steward_document_with_mismatched_signed_summary_is_rejected(case: str) -> None:
    """AUTH-6."""
    head, rule = make_mismatched_heads()[case]
    assert get_broken_rule(sign_raw(CHARTER, head=head)) == rule


def test_steward_document_without_signed_summary_is_rejected() -> None:
    """AUTH-6: peers need the head to detect that a document is being withheld."""
    value = decode(CHARTER_DATA)
    del value["head"]
    assert get_broken_rule(encode(value)) == "ENV-2"
    assert get_broken_rule(encode({**decode(CHARTER_DATA), "head": None})) == "ENV-2"


def test_steward_document_and_its_signed_summary_must_have_the_same_signers() -> None:
    """AUTH-6: each signed document therefore has only one valid encoding."""
    assert verify(sign_raw(HALT, DEPUTY)).keys == {DEPUTY.key}
    assert (
        get_broken_rule(sign_raw(HALT, DEPUTY, decode(make_signed_head(HALT, STEWARD)))) == "AUTH-6"
    )


@pytest.mark.parametrize("name", DOCUMENTS)
def test_steward_document_verification_rejects_other_document_types(name: str) -> None:
    """ENV-7."""
    if DOCUMENTS[name] == ROOT_DATA or f"soma/{name}/1" not in BODY_TYPES:
        expected = {"page": "ENV-3", "item": "ENV-2", "network": "ENV-2"}
        assert get_broken_rule(DOCUMENTS[name]) == expected.get(name, "ENV-7")


@pytest.mark.parametrize("name", ["charter", "roster", "order"])
def test_signature_on_a_steward_document_is_invalid_for_another_document_type(name: str) -> None:
    """ENV-8."""
    for other in BODY_TYPES:
        value = decode(DOCUMENTS[name])
        if value["signed"]["type"] != other:
            value["signed"]["type"] = other
            with pytest.raises(RuleError):
                verify(encode(value))
            with pytest.raises(RuleError):
                verify_first_root(encode(value))


def test_document_of_another_network_is_rejected() -> None:
    """AUTH-2: a steward may use the same key in two networks."""
    second = sign_document(replace(CHARTER, network=OTHER_NETWORK), OTHER_NETWORK, STEWARD)
    assert verify(second, network=OTHER_NETWORK).number == 1
    assert get_broken_rule(second) == "AUTH-2"


# ------------------------------------------------------------------------------------ the root


def get_root_violation(data: bytes, network: str | None = None) -> str:
    with pytest.raises(RuleError) as caught:
        verify_first_root(data, network)
    return caught.value.rule


def sign_modified_root(**overrides: Any) -> bytes:
    """Sign the sample root with some fields replaced and a matching head."""
    value = {**wire.dump(ROOT), **overrides}
    value = {name: field_value for name, field_value in value.items() if field_value is not None}
    digest = sha256_hex(pre_auth_encode("soma/root/1", encode(value)))
    head = decode(
        make_signed_head(ROOT, network=digest, hash=digest, number=value.get("version", 0))
    )
    return sign_envelope("soma/root/1", value, [STEWARD], rest={"head": head})


@pytest.mark.parametrize(
    "overrides",
    [
        {"version": "1"},
        {"version": None},
        {"at": None},
        {"network": HASH[1:]},
        {"stewards": None},
        {"roles": None},
        {"stewards": [{"name": "ada"}]},
        {"stewards": [{"name": "Ada", "key": CORE.key}]},
        {"stewards": [{"name": "a", "key": "k"}]},
        {"roles": [{"role": "root"}]},
        {"roles": [{"role": "Root", "keys": []}]},
        {"roles": [{"role": "root", "keys": [], "threshold": limits.stewards_max + 1}]},
        {"roles": [{"role": "root", "keys": [], "threshold": 0}]},
        {"roles": [{"role": "root", "keys": [], "threshold": True}]},
        {"roles": [{"role": "root", "keys": [], "scope": ""}]},
        {"roles": [{"role": "root", "keys": [CORE.key] * (limits.stewards_max + 1)}]},
        {"roles": [{"role": "root", "keys": []}] * (limits.stewards_max + 1)},
        {"stewards": [{"name": "ada", "key": CORE.key}] * (limits.stewards_max + 1)},
    ],
    ids=lambda overrides: repr(overrides)[:50],
)
def test_malformed_root_document_is_rejected(overrides: dict[str, Any]) -> None:
    """ROOT-1."""
    assert get_root_violation(sign_modified_root(**overrides)) == "ROOT-1"


ROOT_ROLE = {"role": "root", "keys": [STEWARD.key]}


@pytest.mark.parametrize(
    "roles",
    [
        [],
        [{**ROOT_ROLE, "role": "charter"}],
        [{**ROOT_ROLE, "scope": "eu"}],
        [{**ROOT_ROLE, "keys": []}],
        [ROOT_ROLE, {"role": "roster", "keys": [CORE.key]}],
        [ROOT_ROLE, {"role": "order", "keys": [STEWARD.key, STEWARD.key]}],
    ],
    ids=lambda roles: repr(roles)[:50],
)
def test_root_document_with_unusable_signing_roles_is_rejected(roles: list[dict[str, Any]]) -> None:
    """ROOT-6: such a root would lock out its stewards or count a key twice."""
    assert get_root_violation(sign_modified_root(roles=roles)) == "ROOT-6"


def test_first_root_document_whose_hash_is_not_the_known_network_id_is_rejected() -> None:
    """ROOT-2."""
    other = sign_modified_root(at=0)
    assert verify_first_root(other).hash != NETWORK
    assert get_root_violation(other, NETWORK) == "ROOT-2"


@pytest.mark.parametrize(
    "overrides",
    [{"version": 2}, {"network": NETWORK}, {"prev": HASH}, {"version": 2, "prev": HASH}],
)
def test_first_root_document_that_claims_an_earlier_history_is_rejected(
    overrides: dict[str, Any],
) -> None:
    """ROOT-3."""
    assert get_root_violation(sign_modified_root(**overrides)) == "ROOT-3"


def test_first_root_document_must_be_signed_by_a_root_key_that_it_lists() -> None:
    """AUTH-4, AUTH-5."""
    assert get_root_violation(sign_document(ROOT, "", DEPUTY)) == "AUTH-4"
    others = replace(ROOT, roles=(replace(ROOT.roles[0], keys=(DEPUTY.key,)), *ROOT.roles[1:]))
    assert get_root_violation(sign_document(others, "", STEWARD)) == "AUTH-4"
    value = decode(ROOT_DATA)
    value["signatures"][0]["sig"] = encode_base64(
        CORE.sign(pre_auth_encode("soma/root/1", encode(value["signed"])))
    )
    assert get_root_violation(encode(value)) == "AUTH-5"


def test_first_root_document_is_rejected_if_its_signed_summary_names_another_network() -> None:
    """HEAD-2, AUTH-6."""
    assert get_root_violation(sign_document(ROOT, OTHER_NETWORK, STEWARD)) == "AUTH-6"
    assert verify_first_root(sign_modified_root()).hash == NETWORK


def test_document_of_another_type_is_rejected_as_root_document() -> None:
    """ENV-7."""
    for name, data in DOCUMENTS.items():
        if name not in ("root", "network", "item", "page"):
            assert get_root_violation(data) == "ENV-7"


def test_steward_name_is_looked_up_by_key() -> None:
    """ROOT-1."""
    assert ROOT.get_steward_name(STEWARD.key) == "ada"
    assert ROOT.get_steward_name(DEPUTY.key) == "bob"
    assert ROOT.get_steward_name(CORE.key) is None
    assert wire.validate(Steward, encode({"name": "ada", "key": CORE.key}), "ROOT-1").name == "ada"


# Size limit and unknown fields


def test_steward_document_at_size_limit_is_accepted_and_larger_one_is_rejected() -> None:
    """ENV-1."""
    long_text = "x" * limits.text_chars_max
    many = replace(CHARTER, goals=tuple(Goal(id=f"g{n:02}", text=long_text) for n in range(17)))
    spare = limits.steward_bytes_max - len(sign_document(many, NETWORK, STEWARD))
    frame = len('{"id":"g","state":"active","text":""},')
    full = replace(many, goals=(*many.goals, Goal(id="g", text="x" * (spare - frame))))
    data = sign_document(full, NETWORK, STEWARD)
    assert len(data) == limits.steward_bytes_max
    assert verify(data).body == full
    oversized = replace(many, goals=(*many.goals, Goal(id="g", text="x" * (spare - frame + 1))))
    with pytest.raises(ValueError, match=rf"\b{limits.steward_bytes_max}\b"):
        sign_document(oversized, NETWORK, STEWARD)
    assert get_broken_rule(data + b" ") == "ENV-1"


def test_unknown_fields_in_steward_document_are_detected_at_any_depth() -> None:
    """ITEM-5: a steward must not sign a successor that silently drops them."""
    for body in (CHARTER, ROSTER, HALT):
        assert not has_unknown_fields(verify(sign_document(body, NETWORK, STEWARD)))
        assert has_unknown_fields(verify(sign_raw(body, mood="glad")))
    members = wire.dump(ROSTER)["members"]
    members[0]["encrypt_key"] = CORE.key
    assert has_unknown_fields(verify(sign_raw(ROSTER, members=members)))
    members = wire.dump(ROSTER)["members"]
    members[1]["keys"][0]["until"] = 7
    assert has_unknown_fields(verify(sign_raw(ROSTER, members=members)))


def test_omitted_or_null_optional_document_fields_are_not_reported_as_unknown() -> None:
    """ITEM-5."""
    required = {"cluster", "network", "version", "at", "type"}
    omitted: dict[str, Any] = {name: None for name in wire.dump(ROSTER) if name not in required}
    assert not has_unknown_fields(verify(sign_raw(ROSTER, **omitted)))
    value = {**wire.dump(ROSTER), "prev": None}
    digest = sha256_hex(pre_auth_encode("soma/roster/1", encode(value)))
    head = decode(make_signed_head(ROSTER, hash=digest))
    document = verify(sign_envelope("soma/roster/1", value, [STEWARD], rest={"head": head}))
    assert isinstance(document.body, type(ROSTER))
    assert not has_unknown_fields(document)


def test_root_applies_to_whole_network_roster_to_its_cluster_and_others_to_stated_scope() -> None:
    """AUTH-4."""
    assert get_document_scope(ROOT) == "*"
    assert get_document_scope(ROSTER) == CLUSTER
    assert get_document_scope(replace(HALT, scope="core@lab.eu")) == "core@lab.eu"
    assert get_document_scope(Charter(network=NETWORK, scope="eu", version=1, at=0)) == "eu"
    assert verify_head(HEAD_DATA, TRUST).scope == CLUSTER

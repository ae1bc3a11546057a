"""Root rotation and rollback protection, following the cases of the TUF conformance suite.

The suite is at github.com/theupdateframework/tuf-conformance. A TUF client downloads root,
timestamp, snapshot and targets metadata. Here the charter stands in for the last three, and the
heads in heartbeats prevent the mix-and-match and freeze attacks that snapshot and timestamp
prevent in TUF. The file download tests (test_file_download, test_graph_traversal,
test_targetfile_search) have no counterpart.

Two differences are intentional: thresholds are refused (AUTH-16), and a signature by an
unauthorized key invalidates a document (AUTH-4), whereas TUF ignores that signature.

The list maps TUF tests to ours, without the `test_` prefix. Cases marked * are also tested with
real peers in `tests/trust/governance/test_root_rotation.py`.

    updater_key_rotations
      root_rotation, basic_init_and_refresh
        changing_root_keys_needs_a_signature_from_both_old_and_new_keys
      non_root_rotations
        after_key_rotation_a_charter_needs_a_signature_from_the_new_keys
    rollback
      simple_snapshot_rollback, snapshot_rollback, targets_rollback
        older_steward_document_version_never_replaces_newer
      new_timestamp_version_rollback
        root_document_with_wrong_version_is_rejected *
      new_{targets,snapshot,timestamp}_fast_forward_recovery
        key_rotation_overrides_charter_with_inflated_version_signed_by_stolen_key *
      new_snapshot_version_mismatch
        steward_document_that_contradicts_its_signed_summary_is_rejected
    basic
      timestamp_content_changes
        root_document_with_wrong_version_is_rejected
      timestamp_eq_versions_check
        lower_hash_wins_between_steward_documents_of_the_same_version
      new_targets_{hash,version}_mismatch
        steward_document_that_contradicts_its_signed_summary_is_rejected
      invalid_initial_root
        invalid_first_root_document_of_a_network_is_rejected
      unsigned_initial_root
        unsigned_root_document_is_rejected
      custom_fields
        unknown_fields_in_steward_document_are_covered_by_signature_but_ignored
      max_root_rotations
        long_chain_of_root_document_versions_verifies_only_in_order
    keys
      root_has_keys_but_not_snapshot
        role_without_keys_is_rejected
      duplicate_keys_root
        root_document_with_duplicate_key_is_rejected, duplicate_signature_is_rejected
      wrong_hashing_algorithm
        unknown_fields_in_steward_document_are_covered_by_signature_but_ignored
    expiration
      root_expired, expired_metadata, {timestamp,snapshot,targets}_expired
        expired_root_document_blocks_charters_until_renewed *
    delegated_expiration (ours are in test_trust.py)
        delegation_expires_after_48_hour_grace
    quoting_issues
      unusual_role_name
        steward_document_with_malformed_scope_is_rejected

Further tests cover wrong types, oversized roots, signature order, other networks, changed scopes,
skipped versions and a wrong `prev`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import cache
from typing import Any, NamedTuple

import pytest

from soma_protocol import limits, wire
from soma_protocol.canonical import decode, encode, sha256_hex
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import HEAD, Charter, DocumentHead, Role, Root, Steward
from soma_protocol.governance.effective import (
    DocumentSummary,
    EffectiveDocuments,
    compute_effective_documents,
)
from soma_protocol.governance.trust import (
    EXPIRY_GRACE_MS,
    Grant,
    StewardBody,
    Trust,
    build_root_trust,
    extend_trust,
    get_document_scope,
)
from soma_protocol.governance.verify import (
    StewardDocument,
    sign_document,
    verify_first_root,
    verify_next_root,
)
from soma_protocol.signing import Signer, pre_auth_encode, sign_envelope
from tests.support.protocol_checks import verify_non_root_document
from tests.support.samples import AT, HASH, OTHER_NETWORK

KEYS = tuple(Signer(bytes((130 + n,)) * 32) for n in range(10))
STEWARDS = tuple(Steward(name=f"s{n}", key=first_trust.key) for n, first_trust in enumerate(KEYS))


class Version(NamedTuple):
    """A role's keys and threshold, the actual signers, and the expected violation if any."""

    keys: Sequence[int]
    sigs: Sequence[int]
    broken_rule: str | None = None
    threshold: int = 1


def get_signers(numbers: Sequence[int]) -> list[Signer]:
    return [KEYS[n] for n in numbers]


def make_role(name: str, numbers: Sequence[int], threshold: int = 1) -> Role:
    return Role(role=name, keys=tuple(KEYS[n].key for n in numbers), threshold=threshold)


def make_next_root(trust: Trust | None, *roles: Role, **overrides: Any) -> Root:
    """Build the successor of the trusted root, or a first root if `trust` is None."""
    if trust is None:
        return Root(version=1, at=AT, stewards=STEWARDS, roles=roles, **overrides)
    values = {"version": trust.root.version + 1, "prev": trust.hash, **overrides}
    return Root(network=trust.network, at=AT, stewards=STEWARDS, roles=roles, **values)


def get_root_violation(data: bytes, trust: Trust) -> str | None:
    """Return the rule that the next root violates, or None."""
    try:
        verify_next_root(data, trust)
    except RuleError as error:
        assert error.reason.isprintable()
        return error.rule
    return None


def get_document_violation(data: bytes, trust: Trust) -> str | None:
    """Return the rule that a non-root document violates, or None."""
    try:
        verify_non_root_document(data, trust)
    except RuleError as error:
        return error.rule
    return None


def trust_root(document: StewardDocument, network: str) -> Trust:
    assert isinstance(document.body, Root)
    return build_root_trust(network, document.body, document.hash)


@cache
def make_first_trust(keys: tuple[int, ...] = (1,), until: int | None = None) -> Trust:
    """Return the trust of a first root whose keys hold the root and charter roles."""
    roles = [make_role(name, keys) for name in ("root", "charter")]
    data = sign_document(make_next_root(None, *roles, until=until), "", *get_signers(keys))
    document = verify_first_root(data)
    return trust_root(document, document.hash)


def make_charter(trust: Trust, version: int = 1, **overrides: Any) -> Charter:
    prev = None if version == 1 else HASH
    return Charter(network=trust.network, version=version, prev=prev, at=AT, **overrides)


# ---------------------------------------------------------------------- test_updater_key_rotations

ROOT_CASES = {
    "1-of-1-key-rotation": [Version([1], [1]), Version([2], [2, 1]), Version([2], [2])],
    "1-of-1-key-rotation-unused-signatures": [
        Version([1], [1]),
        Version([2], [3, 2, 1, 4], "AUTH-4"),
    ],
    "first-root-unused-signatures": [Version([1], [3, 1, 4], "AUTH-4")],
    "1-of-3-any-key-signs": [Version([1, 2, 3], [1]), Version([2, 3], [3]), Version([2], [2])],
    "1-of-1-key-rotation-fail-not-signed-with-old-key": [
        Version([1], [1]),
        Version([2], [2], "ROOT-9"),
    ],
    "1-of-1-key-rotation-fail-not-signed-with-old-key-but-with-others": [
        Version([1], [1]),
        Version([2], [2, 3, 4], "AUTH-4"),
    ],
    "1-of-1-key-rotation-fail-not-signed-with-new-key": [
        Version([1], [1]),
        Version([2], [1], "ROOT-10"),
    ],
    "1-of-1-key-rotation-fail-not-signed-with-new-key-but-with-others": [
        Version([1], [1]),
        Version([2], [1, 3, 4], "AUTH-4"),
    ],
    "threshold-in-first-root": [Version([1, 2], [1, 2], "AUTH-16", threshold=2)],
    "threshold-in-later-root": [Version([1], [1]), Version([1, 2], [1, 2], "AUTH-16", threshold=2)],
}

NON_ROOT_CASES = {
    "1-of-1-key-rotation": Version([2], [2]),
    "1-of-1-key-rotation-unused-signatures": Version([1], [3, 1, 4], "AUTH-4"),
    "1-of-1-key-rotation-fail-not-signed-with-new-key": Version([2], [1, 3, 4], "AUTH-4"),
    "1-of-3-any-key-signs": Version([2, 3, 4], [3]),
    "signed-with-key-of-another-role": Version([2], [1], "AUTH-4"),
    "two-signatures": Version([2, 3], [2, 3], "AUTH-16"),
}


@pytest.mark.parametrize("versions", ROOT_CASES.values(), ids=ROOT_CASES)
def test_changing_root_keys_needs_a_signature_from_both_old_and_new_keys(
    versions: list[Version],
) -> None:
    """ROOT-9, ROOT-10, AUTH-4, AUTH-16."""
    trust: Trust | None = None
    for version in versions:
        body = make_next_root(trust, make_role("root", version.keys, version.threshold))
        data = sign_document(body, trust.network if trust else "", *get_signers(version.sigs))
        try:
            document = verify_first_root(data) if trust is None else verify_next_root(data, trust)
        except RuleError as error:
            assert error.rule == version.broken_rule
            return
        assert version.broken_rule is None
        assert document.body == body
        trust = trust_root(document, trust.network if trust else document.hash)
    assert trust is not None
    assert trust.root.version == len(versions)


@pytest.mark.parametrize("version", NON_ROOT_CASES.values(), ids=NON_ROOT_CASES)
def test_after_key_rotation_a_charter_needs_a_signature_from_the_new_keys(
    version: Version,
) -> None:
    """AUTH-4, AUTH-16."""
    old = make_first_trust()
    body = make_next_root(old, make_role("root", [1]), make_role("charter", version.keys))
    trust = trust_root(
        verify_next_root(sign_document(body, old.network, KEYS[1]), old), old.network
    )
    data = sign_document(make_charter(trust), trust.network, *get_signers(version.sigs))
    assert get_document_violation(data, trust) == version.broken_rule


# Versions and history


@pytest.mark.parametrize("number", [1, 2, 4, 2**53 - 1])
def test_root_document_with_wrong_version_is_rejected(number: int) -> None:
    """ROOT-7: only version 3 may follow version 2."""
    first_trust = make_first_trust()
    second_trust = trust_root(
        verify_next_root(
            sign_document(
                make_next_root(first_trust, make_role("root", [1])), first_trust.network, KEYS[1]
            ),
            first_trust,
        ),
        first_trust.network,
    )
    good = make_next_root(second_trust, make_role("root", [1]))
    assert (
        get_root_violation(sign_document(good, first_trust.network, KEYS[1]), second_trust) is None
    )
    other = replace(good, version=number)
    assert (
        get_root_violation(sign_document(other, first_trust.network, KEYS[1]), second_trust)
        == "ROOT-7"
    )


@pytest.mark.parametrize("prev", [None, HASH, "first"])
def test_root_document_with_wrong_hash_of_its_predecessor_is_rejected(prev: str | None) -> None:
    """ROOT-8."""
    first_trust = make_first_trust()
    second_trust = trust_root(
        verify_next_root(
            sign_document(
                make_next_root(first_trust, make_role("root", [1])), first_trust.network, KEYS[1]
            ),
            first_trust,
        ),
        first_trust.network,
    )
    body = make_next_root(
        second_trust, make_role("root", [1]), prev=first_trust.hash if prev == "first" else prev
    )
    assert (
        get_root_violation(sign_document(body, first_trust.network, KEYS[1]), second_trust)
        == "ROOT-8"
    )


def test_long_chain_of_root_document_versions_verifies_only_in_order() -> None:
    """ROOT-7 to ROOT-10."""
    trust = make_first_trust((0,))
    documents = []
    for n in range(64):
        body = make_next_root(trust, make_role("root", [(n + 1) % 10]))
        data = sign_document(body, trust.network, KEYS[n % 10], KEYS[(n + 1) % 10])
        documents.append(data)
        trust = trust_root(verify_next_root(data, trust), trust.network)
    assert trust.root.version == 65
    assert [get_root_violation(data, make_first_trust((0,))) for data in documents] == [
        None,
        *["ROOT-7"] * 63,
    ]
    assert {get_root_violation(data, trust) for data in documents} == {"ROOT-7"}


@cache
def compute_effective(
    version: int, keys: tuple[int, ...], *charters: tuple[int, str, int]
) -> EffectiveDocuments:
    """Compute the effective documents for one or two roots and some charters.

    Args:
        version: The number of roots.
        keys: The charter keys of the second root.
        charters: The version, digest and signing key of each charter.
    """
    first_trust = make_first_trust((1,))
    first_root = DocumentSummary(
        first_trust.root.type,
        "*",
        1,
        first_trust.hash,
        frozenset((KEYS[1].key,)),
        lambda: first_trust.root,
    )
    stored = [first_root]
    if version == 2:
        second_root = make_next_root(
            first_trust, make_role("root", [1]), make_role("charter", keys)
        )
        stored.append(
            DocumentSummary(
                second_root.type, "*", 2, "2" * 64, frozenset((KEYS[1].key,)), lambda: second_root
            )
        )
    for number, digest, key in charters:
        body = make_charter(first_trust, number)
        stored.append(
            DocumentSummary(
                body.type,
                "*",
                number,
                digest,
                frozenset((KEYS[key].key,)),
                lambda b=body: b,  # type: ignore[misc]
            )
        )
    effective = compute_effective_documents(first_trust.network, stored, AT)
    assert effective is not None
    return effective


NETWORK_CHARTER = ("soma/charter/1", "*")


def test_older_steward_document_version_never_replaces_newer() -> None:
    """AUTH-17, AUTH-7."""
    assert compute_effective(1, (), (1, "aa", 1), (2, "bb", 1)).newest[NETWORK_CHARTER] == "bb"
    assert compute_effective(1, (), (2, "bb", 1), (1, "aa", 1)).newest[NETWORK_CHARTER] == "bb"


def test_lower_hash_wins_between_steward_documents_of_the_same_version() -> None:
    """AUTH-17."""
    assert compute_effective(1, (), (2, "cc", 1), (2, "bb", 1)).newest[NETWORK_CHARTER] == "bb"
    assert compute_effective(1, (), (2, "bb", 1), (2, "cc", 1)).newest[NETWORK_CHARTER] == "bb"


@pytest.mark.parametrize("number", [100, limits.int_abs_max])
def test_key_rotation_overrides_charter_with_inflated_version_signed_by_stolen_key(
    number: int,
) -> None:
    """AUTH-17: versions signed by a withdrawn key stop counting once a new key signs."""
    stolen = (number, "ff", 1)
    assert compute_effective(1, (), (1, "aa", 1), stolen).newest[NETWORK_CHARTER] == "ff"
    # It has no replacement yet.
    assert compute_effective(2, (2,), (1, "aa", 1), stolen).newest[NETWORK_CHARTER] == "ff"
    assert (
        compute_effective(2, (2,), (1, "aa", 1), stolen, (2, "bb", 2)).newest[NETWORK_CHARTER]
        == "bb"
    )


# Signatures and heads


def test_steward_document_with_duplicate_signature_is_rejected() -> None:
    """ENV-6."""
    trust = make_first_trust((1, 2), 2)
    whole = decode(sign_document(make_charter(trust), trust.network, KEYS[1]))
    for value in (whole, whole["head"]):
        value["signatures"] *= 2
    assert get_document_violation(encode(whole), trust) == "ENV-6"
    body = decode(
        sign_document(make_next_root(trust, make_role("root", [1])), trust.network, KEYS[1])
    )
    body["signatures"] *= 2
    assert get_root_violation(encode(body), trust) == "ENV-6"


@pytest.mark.parametrize("part", ["document", "head"])
def test_steward_document_with_unsorted_signatures_is_rejected(part: str) -> None:
    """ENV-6."""
    trust = make_first_trust()
    root = make_next_root(trust, make_role("root", [2]))
    value = decode(sign_document(root, trust.network, KEYS[1], KEYS[2]))
    assert get_root_violation(encode(value), trust) is None
    signed = value if part == "document" else value["head"]
    signed["signatures"].reverse()
    assert get_root_violation(encode(value), trust) == "ENV-6"


def test_steward_document_whose_two_signatures_are_swapped_between_signers_is_rejected() -> None:
    """AUTH-5."""
    trust = make_first_trust((1, 2, 3), 1)
    value = decode(sign_document(make_charter(trust), trust.network, KEYS[1], KEYS[2]))
    first_entry, second_entry = value["signatures"]
    first_entry["sig"], second_entry["sig"] = second_entry["sig"], first_entry["sig"]
    assert get_document_violation(encode(value), trust) == "AUTH-5"


@pytest.mark.parametrize("is_first", [True, False])
def test_unsigned_root_document_is_rejected(is_first: bool) -> None:
    """ENV-4, AUTH-5."""
    trust = make_first_trust()
    body = trust.root if is_first else make_next_root(trust, make_role("root", [1]))
    value = decode(sign_document(body, "" if is_first else trust.network, KEYS[1]))
    rules = []
    for signatures in ([], [{"key": KEYS[1].key, "sig": "A" * 86}]):
        data = encode(value | {"signatures": signatures})
        with pytest.raises(RuleError) as caught:
            verify_first_root(data) if is_first else verify_next_root(data, trust)
        rules.append(caught.value.rule)
    assert rules == ["ENV-4", "AUTH-5"]


@pytest.mark.parametrize("field", ["version", "at", "stewards", "roles"])
def test_invalid_first_root_document_of_a_network_is_rejected(field: str) -> None:
    """ROOT-1, ROOT-3."""
    value = {k: v for k, v in wire.dump(make_first_trust().root).items() if k != field}
    with pytest.raises(RuleError) as caught:
        verify_first_root(sign_envelope("soma/root/1", value, [KEYS[1]], rest={"head": {}}))
    assert caught.value.rule == "ROOT-1"
    second_root = make_next_root(make_first_trust(), make_role("root", [1]))
    with pytest.raises(RuleError) as caught:
        verify_first_root(sign_document(second_root, make_first_trust().network, KEYS[1]))
    assert caught.value.rule == "ROOT-3"


def test_unknown_fields_in_steward_document_are_covered_by_signature_but_ignored() -> None:
    """ROOT-1."""
    trust = make_first_trust()
    value = wire.dump(make_next_root(trust, make_role("root", [1])))
    value["custom-field"] = "value"
    value["roles"][0]["another-field"] = {"a": 1}
    data = sign_raw("soma/root/1", value, trust)
    document = verify_next_root(data, trust)
    assert document.number == 2
    assert document.hash == sha256_hex(pre_auth_encode("soma/root/1", encode(value)))


def sign_raw(type_: str, value: dict[str, Any], trust: Trust, **head: Any) -> bytes:
    """Sign arbitrary content as a steward, optionally overriding fields of its head."""
    digest = sha256_hex(pre_auth_encode(type_, encode(value)))
    fields = {
        "document_type": type_,
        "scope": "*",
        "number": value["version"],
        "hash": digest,
        **head,
    }
    head_body = wire.dump(DocumentHead(**{"network": trust.network, **fields}))
    signed_head = decode(sign_envelope(HEAD, head_body, [KEYS[1]]))
    return sign_envelope(type_, value, [KEYS[1]], rest={"head": signed_head})


@pytest.mark.parametrize(
    "overrides",
    [{"number": 2}, {"hash": HASH}, {"scope": "eu"}, {"document_type": "soma/roster/1"}],
)
def test_steward_document_that_contradicts_its_signed_summary_is_rejected(
    overrides: dict[str, Any],
) -> None:
    """AUTH-6."""
    trust = make_first_trust()
    value = wire.dump(make_charter(trust))
    assert get_document_violation(sign_raw("soma/charter/1", value, trust), trust) is None
    assert (
        get_document_violation(sign_raw("soma/charter/1", value, trust, **overrides), trust)
        == "AUTH-6"
    )


def test_charter_scope_must_be_granted_to_its_signer_and_cannot_change_after_signing() -> None:
    """AUTH-4."""
    trust = make_first_trust()
    eu = replace(make_role("charter", [2]), scope="eu")
    successor = make_next_root(trust, make_role("root", [1]), eu)
    scoped_trust = trust_root(
        verify_next_root(sign_document(successor, trust.network, KEYS[1]), trust), HASH
    )
    scoped_trust = replace(scoped_trust, network=trust.network)
    rules_by_scope: dict[str, str | None] = {
        "eu": None,
        "lab.eu": None,
        "*": "AUTH-4",
        "us": "AUTH-4",
    }
    for scope, rule in rules_by_scope.items():
        data = sign_document(make_charter(trust, scope=scope), trust.network, KEYS[2])
        assert get_document_violation(data, scoped_trust) == rule
    value = decode(sign_document(make_charter(trust, scope="eu"), trust.network, KEYS[2]))
    value["signed"]["scope"] = "lab.eu"
    assert get_document_violation(encode(value), scoped_trust) == "AUTH-5"


@pytest.mark.parametrize(
    "bad", ["../eu", "?", "#", "/eu", "EU", "eu.", ".eu", "a@b@c", "", "**", "eu\n"]
)
def test_steward_document_with_malformed_scope_is_rejected(bad: str) -> None:
    """AUTH-1, ROOT-1."""
    trust = make_first_trust()
    value = wire.dump(make_charter(trust)) | {"scope": bad}
    signed_charter = sign_envelope("soma/charter/1", value, [KEYS[1]], rest={"head": {}})
    root = wire.dump(make_next_root(trust, make_role("root", [1])))
    root["roles"][0]["scope"] = bad
    broken_root = sign_envelope("soma/root/1", root, [KEYS[1]], rest={"head": {}})
    assert (
        get_document_violation(signed_charter, trust),
        get_root_violation(broken_root, trust),
    ) == ("AUTH-1", "ROOT-1")


def test_steward_document_of_wrong_type_is_rejected() -> None:
    """ENV-7."""
    trust = make_first_trust()
    body: StewardBody = make_charter(trust)
    assert get_root_violation(sign_document(body, trust.network, KEYS[1]), trust) == "ENV-7"
    body = make_next_root(trust, make_role("root", [1]))
    assert get_document_violation(sign_document(body, trust.network, KEYS[1]), trust) == "ENV-7"
    assert get_document_scope(body) == "*"
    unknown = sign_envelope(
        "soma/crown/1", {"network": trust.network}, [KEYS[1]], rest={"head": {}}
    )
    assert get_root_violation(unknown, trust) == "ENV-7"


def test_stewards_signature_cannot_be_reused_for_another_document_type() -> None:
    """AUTH-5."""
    trust = make_first_trust()
    roster = Grant("roster", "*", frozenset((KEYS[1].key,)))
    trust = replace(trust, grants=(*trust.grants, roster))
    value = decode(sign_document(make_charter(trust), trust.network, KEYS[1]))
    value["signed"] |= {"type": "soma/roster/1", "cluster": "eu"}
    assert get_document_violation(encode(value), trust) == "AUTH-5"


def test_oversized_root_document_is_rejected_before_parsing() -> None:
    """ENV-1."""
    trust = make_first_trust()
    assert get_root_violation(b" " * (limits.steward_bytes_max + 1), trust) == "ENV-1"
    assert get_root_violation(b" " * limits.steward_bytes_max, trust) == "CANON-1"
    huge = decode(
        sign_document(make_next_root(trust, make_role("root", [1])), trust.network, KEYS[1])
    )
    huge["signed"]["reason"] = "x" * limits.steward_bytes_max
    assert get_root_violation(encode(huge), trust) == "ENV-1"


def test_root_document_of_another_network_is_rejected() -> None:
    """AUTH-2, ROOT-2."""
    trust = make_first_trust()
    other = replace(trust, network=OTHER_NETWORK)
    body = make_next_root(trust, make_role("root", [1]))
    assert get_root_violation(sign_document(body, trust.network, KEYS[1]), other) == "AUTH-2"
    with pytest.raises(RuleError) as caught:
        verify_first_root(sign_document(trust.root, "", KEYS[1]), OTHER_NETWORK)
    assert caught.value.rule == "ROOT-2"


# Unusable and expired roots


def test_role_without_keys_is_rejected() -> None:
    """ROOT-6."""
    trust = make_first_trust()
    for name in ("root", "charter", "mayor"):
        other = [] if name == "root" else [make_role("root", [1])]
        bad = make_next_root(trust, *other, make_role(name, []))
        assert get_root_violation(sign_document(bad, trust.network, KEYS[1]), trust) == "ROOT-6"


def test_root_document_with_duplicate_key_is_rejected() -> None:
    """ROOT-6."""
    trust = make_first_trust()
    twice = Role(role="root", keys=(KEYS[1].key, KEYS[1].key))
    assert (
        get_root_violation(
            sign_document(make_next_root(trust, twice), trust.network, KEYS[1]), trust
        )
        == "ROOT-6"
    )
    first_root = replace(trust.root, roles=(twice,))
    with pytest.raises(RuleError) as caught:
        verify_first_root(sign_document(first_root, "", KEYS[1]))
    assert caught.value.rule == "ROOT-6"


def test_root_document_without_usable_keys_for_signing_its_successor_is_rejected() -> None:
    """ROOT-6."""
    trust = make_first_trust()
    stranger = Role(role="root", keys=(Signer(b"?" * 32).key,))
    for roles in (
        (make_role("charter", [1]),),
        (replace(make_role("root", [1]), scope="eu"),),
        (make_role("root", [1]), stranger),
    ):
        assert (
            get_root_violation(
                sign_document(make_next_root(trust, *roles), trust.network, KEYS[1]), trust
            )
            == "ROOT-6"
        )


def test_expired_root_document_blocks_charters_until_renewed() -> None:
    """ROOT-11: from 48 hours after expiry, only halts and the next root are accepted.

    The next root is accepted even if it has expired too, since it names the signers of its
    successor.
    """
    trust = make_first_trust(until=AT)
    data = sign_document(make_charter(trust), trust.network, KEYS[1])
    late = AT + EXPIRY_GRACE_MS + 1
    for now, rule in ((AT + EXPIRY_GRACE_MS, None), (late, "ROOT-11")):
        assert get_document_violation(data, extend_trust(trust, (), (), now)) == rule
    expired = extend_trust(trust, (), (), late)
    for until in (AT, None):
        successor = make_next_root(
            expired, make_role("root", [1]), make_role("charter", [1]), until=until
        )
        document = verify_next_root(sign_document(successor, trust.network, KEYS[1]), expired)
        renewed = extend_trust(trust_root(document, trust.network), (), (), late)
        assert get_document_violation(data, renewed) == ("ROOT-11" if until else None)


def test_oversized_signed_summary_of_steward_document_is_rejected() -> None:
    """AUTH-6, ENV-1: heads must fit into heartbeats."""
    trust = make_first_trust()
    value = decode(sign_document(make_charter(trust), trust.network, KEYS[1]))
    fields = value["head"]["signed"] | {"more": "x" * limits.document_bytes_max}
    value["head"] = decode(sign_envelope(HEAD, fields, [KEYS[1]]))
    assert get_document_violation(encode(value), trust) == "ENV-1"

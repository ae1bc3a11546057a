"""The signed envelope, with a document that violates each rule in isolation."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import pytest

from soma_protocol import limits
from soma_protocol.canonical import encode, encode_base64
from soma_protocol.errors import RuleError
from soma_protocol.signing import Envelope, Signer, parse_envelope, pre_auth_encode, sign_envelope

PAGE = "soma/page/1"
SIGNERS = sorted((Signer(bytes((n,)) * 32) for n in range(3)), key=lambda signer: signer.key)
CORE, LIBRARIAN, KAY = SIGNERS
BODY = {"author": "core@lab.eu", "seq": 1}
GOOD = sign_envelope(PAGE, BODY, [CORE])


def make_signature_entry(signer: Signer = CORE) -> dict[str, str]:
    return {"key": signer.key, "sig": encode_base64(signer.sign(b"whatever"))}


def make_document(**overrides: Any) -> bytes:
    """Build a well-formed document with some fields replaced."""
    return encode({"signatures": [make_signature_entry()], "signed": {"type": PAGE}, **overrides})


def parse(data: bytes, rest: tuple[str, ...] = ()) -> Envelope:
    return parse_envelope(data, (PAGE, "soma/card/1"), limits.page_bytes_max, rest)


def test_parsed_signature_envelope_exposes_type_content_signed_bytes_and_signers() -> None:
    """ENV-2."""
    envelope = parse(GOOD)
    assert envelope.type == PAGE
    assert envelope.signed == {**BODY, "type": PAGE}
    assert envelope.body == b'{"author":"core@lab.eu","seq":1,"type":"soma/page/1"}'
    assert envelope.rest == {}
    assert [key for key, _ in envelope.signatures] == [CORE.key]


def test_signed_document_is_serialized_as_one_line_with_signatures_first() -> None:
    """ENV-2."""
    signature = encode_base64(CORE.sign(pre_auth_encode(PAGE, parse(GOOD).body)))
    assert GOOD.decode() == (
        f'{{"signatures":[{{"key":"{CORE.key}","sig":"{signature}"}}],'
        '"signed":{"author":"core@lab.eu","seq":1,"type":"soma/page/1"}}'
    )


def test_oversized_signed_document_is_rejected_before_parsing() -> None:
    """ENV-1."""
    assert parse_envelope(GOOD, (PAGE,), len(GOOD)).type == PAGE
    with pytest.raises(RuleError) as caught:
        parse_envelope(GOOD, (PAGE,), len(GOOD) - 1)
    assert caught.value.rule == "ENV-1"
    with pytest.raises(RuleError) as caught:
        parse_envelope(b"not JSON", (PAGE,), 7)
    assert caught.value.rule == "ENV-1"


@pytest.mark.parametrize(
    ("data", "rule"),
    [
        (GOOD + b"\n", "CANON-6"),
        (GOOD[:-1], "CANON-1"),
        (b"", "CANON-1"),
        (b"[]", "ENV-2"),
        (b"{}", "ENV-2"),
        (b"null", "ENV-2"),
        (b'"signed"', "ENV-2"),
        (encode({"signed": {"type": PAGE}}), "ENV-2"),
        (encode({"signatures": [make_signature_entry()]}), "ENV-2"),
        (make_document(signed=[PAGE]), "ENV-2"),
        (make_document(signed=None), "ENV-2"),
        (make_document(extra=1), "ENV-3"),
        (make_document(items=[]), "ENV-3"),
        (make_document(**{"\n\x1b[2J" * 50: 1}), "ENV-3"),
        (make_document(signatures=[]), "ENV-4"),
        (make_document(signatures={}), "ENV-4"),
        (make_document(signatures=None), "ENV-4"),
        (make_document(signatures=[make_signature_entry()] * 65), "ENV-4"),
        (make_document(signatures=["x"]), "ENV-5"),
        (make_document(signatures=[{}]), "ENV-5"),
        (make_document(signatures=[{"key": CORE.key}]), "ENV-5"),
        (make_document(signatures=[{**make_signature_entry(), "more": 1}]), "ENV-5"),
        (make_document(signatures=[{**make_signature_entry(), "key": 1}]), "ENV-5"),
        (make_document(signatures=[{**make_signature_entry(), "sig": None}]), "ENV-5"),
        (make_document(signatures=[{**make_signature_entry(), "key": CORE.key + "="}]), "CANON-7"),
        (make_document(signatures=[{**make_signature_entry(), "sig": CORE.key}]), "CANON-7"),
        (make_document(signatures=[{**make_signature_entry(), "sig": "*" * 86}]), "CANON-7"),
        (make_document(signatures=[make_signature_entry(), make_signature_entry()]), "ENV-6"),
        (
            make_document(signatures=[make_signature_entry(KAY), make_signature_entry(CORE)]),
            "ENV-6",
        ),
        (
            make_document(
                signatures=[
                    make_signature_entry(CORE),
                    make_signature_entry(KAY),
                    make_signature_entry(LIBRARIAN),
                ]
            ),
            "ENV-6",
        ),
        (make_document(signed={}), "ENV-7"),
        (make_document(signed={"type": None}), "ENV-7"),
        (make_document(signed={"type": [PAGE]}), "ENV-7"),
        (make_document(signed={"type": "soma/page/2"}), "ENV-7"),
        (make_document(signed={"type": "soma/pag"}), "ENV-7"),
        (make_document(signed={"type": ""}), "ENV-7"),
        (make_document(signed={"type": "\x1b" * 1000}), "ENV-7"),
    ],
)
def test_malformed_envelope_is_rejected_with_violated_rule(data: bytes, rule: str) -> None:
    """ENV-2 to ENV-7."""
    with pytest.raises(RuleError) as caught:
        parse(data)
    assert caught.value.rule == rule
    assert str(caught.value).isprintable()
    assert len(str(caught.value)) < 400


def test_envelope_with_64_signatures_is_accepted() -> None:
    """ENV-4."""
    signers = [Signer(bytes((n,)) * 32) for n in range(64)]
    assert len(parse(sign_envelope(PAGE, {}, signers)).signatures) == 64


def test_signed_document_of_unexpected_type_is_rejected() -> None:
    """ENV-7."""
    card = sign_envelope("soma/card/1", BODY, [CORE])
    assert parse(card).type == "soma/card/1"
    with pytest.raises(RuleError) as caught:
        parse_envelope(card, (PAGE,), limits.page_bytes_max)
    assert caught.value.rule == "ENV-7"


def test_signed_envelope_may_carry_extra_fields_only_if_the_caller_allows_them() -> None:
    """ENV-3."""
    data = sign_envelope(PAGE, BODY, [CORE], {"items": [1, {"a": None}]})
    assert parse(data, ("items",)).rest == {"items": [1, {"a": None}]}
    assert parse(GOOD, ("items",)).rest == {}
    with pytest.raises(RuleError, match="ENV-3"):
        parse(data, ("head",))


def test_signed_content_and_signatures_are_never_returned_as_extra_envelope_fields() -> None:
    """ENV-3."""
    assert parse(GOOD, ("signed", "signatures")).rest == {}


def test_unsigned_extra_fields_do_not_change_a_documents_digest_or_signatures() -> None:
    """ENV-9."""
    first = parse(sign_envelope(PAGE, BODY, [CORE], {"items": [1]}), ("items",))
    second = parse(sign_envelope(PAGE, BODY, [CORE], {"items": [2]}), ("items",))
    assert first.hash == second.hash
    assert first.signatures == second.signatures


def test_is_signed_by_is_true_only_for_the_signer() -> None:
    """ENV-8."""
    envelope = parse(GOOD)
    assert envelope.is_signed_by(CORE.key)
    assert not envelope.is_signed_by(KAY.key)
    assert not envelope.is_signed_by("")


def test_document_whose_signature_covers_other_data_is_not_considered_signed() -> None:
    """ENV-8."""
    assert not parse(make_document()).is_signed_by(CORE.key)


def test_signature_for_one_document_type_is_invalid_for_another_type() -> None:
    """ENV-8."""
    signed = {**BODY, "type": "soma/card/1"}
    signature = encode_base64(CORE.sign(pre_auth_encode(PAGE, encode(signed))))
    data = make_document(signed=signed, signatures=[{"key": CORE.key, "sig": signature}])
    assert parse(data).type == "soma/card/1"
    assert not parse(data).is_signed_by(CORE.key)


def test_signatures_in_a_document_are_sorted_by_public_key() -> None:
    """ENV-6."""
    data = sign_envelope(PAGE, BODY, [KAY, CORE, LIBRARIAN])
    assert data == sign_envelope(PAGE, BODY, SIGNERS)
    assert [key for key, _ in parse(data).signatures] == [signer.key for signer in SIGNERS]
    assert all(parse(data).is_signed_by(signer.key) for signer in SIGNERS)


def test_document_digest_is_sha256_of_the_exact_bytes_that_are_signed() -> None:
    """ENV-9."""
    body = b'{"author":"core@lab.eu","seq":1,"type":"soma/page/1"}'
    expected = hashlib.sha256(b"DSSEv1 11 soma/page/1 %d " % len(body) + body).hexdigest()
    assert parse(GOOD).hash == expected
    other = sign_envelope(PAGE, BODY, [KAY])
    assert other != GOOD
    assert parse(other).hash == expected


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: sign_envelope(PAGE, BODY, []), "signers"),
        (lambda: sign_envelope(PAGE, BODY, [CORE, CORE]), "signers"),
        (lambda: sign_envelope(PAGE, {"type": "soma/card/1"}, [CORE]), "soma/card/1"),
        (lambda: sign_envelope(PAGE, BODY, [CORE], {"signed": {}}), "rest"),
        (lambda: sign_envelope(PAGE, BODY, [CORE], {"signatures": []}), "rest"),
        (lambda: sign_envelope(PAGE, {"share": 0.5}, [CORE]), "CANON-2"),
        (lambda: sign_envelope(PAGE, BODY, [CORE], {"é": 1}), "CANON-4"),
        (
            lambda: sign_envelope(PAGE, BODY, [Signer(bytes((n,)) * 32) for n in range(65)]),
            "signers",
        ),
    ],
)
def test_signing_invalid_input_raises_value_error(call: Callable[[], bytes], message: str) -> None:
    """ENV-2 to ENV-7."""
    with pytest.raises(ValueError, match=message):
        call()


def test_signing_does_not_mutate_arguments() -> None:
    """Bodies are shared between documents."""
    body: dict[str, Any] = {"type": PAGE, "a": 1}
    rest: dict[str, Any] = {"items": []}
    sign_envelope(PAGE, body, [CORE], rest)
    assert (body, rest) == ({"type": PAGE, "a": 1}, {"items": []})

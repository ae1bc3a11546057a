"""A call is described from its target and its fields, and doubtful corrections are found."""

from __future__ import annotations

from typing import Any

import pytest

from peer.trust.approvals.fields import convert_corrections
from peer.trust.approvals.slips import find_slips
from peer.trust.approvals.wording import describe_target, label_field, summarize_fields
from soma_protocol.errors import UsageError

EVENT = (
    "BEGIN:VCALENDAR\r\nBEGIN:VTIMEZONE\r\nDTSTART:19700101T000000\r\nEND:VTIMEZONE\r\n"
    "BEGIN:VEVENT\r\nSUMMARY:Tea\\, with\r\n  Ann\r\nDTSTART;TZID=Europe/Oslo:20270301T150000\r\n"
    "END:VEVENT\r\nEND:VCALENDAR\r\n"
)


@pytest.mark.parametrize(
    ("target", "phrase"),
    [
        ("DELETE /orders/7?notify=no", "delete /orders/7"),
        ("create_issue", "use the tool create_issue"),
        ("read in shop. It is safe", 'use the tool "read in shop. It is safe"'),
    ],
)
def test_verb_comes_from_the_method_or_the_tool(target: str, phrase: str) -> None:
    assert describe_target(target) == phrase


@pytest.mark.parametrize(
    ("fields", "line"),
    [
        ({"to": "a, amount: 1", "amount": 900}, 'to: "a, amount: 1", amount: 900'),
        ({"a: 1, b": "true", "tags": ["x", 2]}, '"a: 1, b": "true", tags: [x, 2]'),
        (
            {"text": "long " * 99, "n" * 30: 1, "amount": 9},
            f"{'n' * 30}: 1, amount: 9, and 1 more field",
        ),
        ({"body": EVENT}, 'event: "Tea, with Ann", start: "2027-03-01 15:00 Europe/Oslo"'),
    ],
)
def test_no_value_imitates_or_displaces_another_field(fields: dict[str, Any], line: str) -> None:
    assert summarize_fields(fields, 70) == line


def test_only_a_segment_of_a_path_is_labelled_as_one() -> None:
    assert label_field("POST /orders/7", "path.2") == "part 2 of the URL"
    assert label_field("draw", "path.2") == "path.2"
    assert label_field("POST /orders/7", "part 2 of the URL") == '"part 2 of the URL"'


@pytest.mark.parametrize(
    ("old", "text", "finding"),
    [
        (12, "-12", "the sign changes"),
        (-1.5, "2", "the sign changes"),
        ("12", "\u221212", "the sign changes"),
        ("€12", "€-12", "the sign changes"),
        ([1, 2], "[1, -2]", "the sign changes"),
        ("5 kg", "5 g", "the unit changes"),
        ("5kg", "7", "the unit changes"),
        ("5 kg", "5", "the unit changes"),
        ("5 kg", "kg", "the number is removed"),
        ("€12", "", "the number is removed"),
        ("€12", "$12", "the unit changes"),
        ("12 €", "12 £", "the unit changes"),
        ("EUR 12.50", "USD 12.50", "the unit changes"),
        ("10%", "10", "the unit changes"),
        ("You get €12.", "You get $12 in 3 days.", "the unit changes"),
        (12, "12.5", "a whole number becomes a decimal one"),
        ("12.50", "12,50", "a plain number becomes other text"),
        (None, "7", "the type changes"),
        (12, "15", ""),
        ("007", "008", ""),
        ("5 kg", "7.5 kg", ""),
        ("A-1", "B-7", ""),
        ("2027-01-10", "2027-02-01", ""),
        ("We pay €12.", "We pay €12.\nCall within 3 days.", ""),
    ],
)
def test_changed_sign_unit_or_kind_of_number_is_found(old: Any, text: str, finding: str) -> None:
    assert find_slips({"x": old}, {"x": text}).get("x", "").partition(",")[0] == finding


@pytest.mark.parametrize(
    ("old", "text"), [(["007"], "[7]"), ([1], '["1"]'), (True, "1"), (1, "null")]
)
def test_correction_of_another_type_is_refused(old: Any, text: str) -> None:
    with pytest.raises(UsageError, match="must remain"):
        convert_corrections({"x": old}, {"x": text})


@pytest.mark.parametrize("text", ["0.123456789012345678", "12345678901234567890.5", "1e-400"])
def test_corrected_number_is_never_rounded(text: str) -> None:
    assert convert_corrections({"amount": 1.5}, {"amount": "0.10"}) == {"amount": 0.1}
    with pytest.raises(UsageError, match="amount would be rounded"):
        convert_corrections({"amount": 1.5}, {"amount": text})

"""Property tests for wire types: `dump` and `validate` agree, and only `RuleError` is raised."""

from __future__ import annotations

from typing import Annotated, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import limits
from soma_protocol.canonical import decode, encode
from soma_protocol.records import record
from soma_protocol.wire import AtMost, Between, Length, Matches, dump, trusted, validate
from tests.support.samples import (
    BODIES,
    CARD,
    CHARTER,
    DECISION,
    DELEGATION,
    HALT,
    HEARTBEAT,
    ITEM,
    RECEIPT,
    REVOCATION,
    ROOT,
    ROSTER,
    make_header,
)
from tests.support.strategies import (
    canonical_values,
    capture_rule_error,
    integers,
    mutated_bytes,
    texts,
)


@record(kw_only=True)
class Part:
    """A nested record with limits on its fields."""

    word: Annotated[str, Matches("[a-z]*", 5)] = ""
    number: Annotated[int, Between(-5, 5)]


@record(kw_only=True)
class Whole:
    """A record with optional and repeated nested records."""

    text: Annotated[str, Length(0, 5)] | None = None
    parts: Annotated[tuple[Part, ...], AtMost(3)] = ()
    best: Part | None = None


def parts_of(
    words: st.SearchStrategy[str], numbers: st.SearchStrategy[int]
) -> st.SearchStrategy[Part]:
    return st.builds(Part, word=words, number=numbers)


good_parts = parts_of(st.text("abz", max_size=5), st.integers(-5, 5))
any_parts = parts_of(st.text("abzA", max_size=6), st.integers(-6, 6) | integers)
valid_wholes = st.builds(
    Whole,
    text=st.none() | texts.filter(lambda text: len(text) <= 5),
    parts=st.lists(good_parts, max_size=3).map(tuple),
    best=st.none() | good_parts,
)
any_wholes = st.builds(
    Whole,
    text=st.none() | texts,
    parts=st.lists(any_parts, max_size=4).map(tuple),
    best=st.none() | any_parts,
)


def is_within_limits(whole: Whole) -> bool:
    parts = (*whole.parts, *([whole.best] if whole.best else []))
    return (
        len(whole.text or "") <= 5
        and len(whole.parts) <= 3
        and all(len(part.word) <= 5 and "A" not in part.word for part in parts)
        and all(-5 <= part.number <= 5 for part in parts)
    )


@given(valid_wholes)
def test_serialized_record_loads_unchanged_with_and_without_validation(whole: Whole) -> None:

    data = encode(dump(whole))
    assert validate(Whole, data, "T-1") == whole
    assert trusted(Whole, decode(data)) == whole


@given(any_wholes)
def test_validation_enforces_exactly_the_declared_limits(whole: Whole) -> None:
    parsed, rule = capture_rule_error(lambda: validate(Whole, encode(dump(whole)), "T-1"))
    assert (parsed == whole) == (rule is None) == is_within_limits(whole)


@pytest.mark.integration
@given(valid_wholes, st.data())
def test_corrupted_record_bytes_are_accepted_only_if_they_still_meet_all_field_limits(
    whole: Whole, data: st.DataObject
) -> None:
    body = data.draw(mutated_bytes(encode(dump(whole))))
    parsed, rule = capture_rule_error(lambda: validate(Whole, body, "T-1"))
    assert rule == "T-1" if parsed is None else is_within_limits(parsed)


ODD_VALUES: tuple[Any, ...] = (
    None,
    True,
    0,
    -1,
    1,
    1001,
    limits.int_abs_max,
    "",
    "a",
    "A",
    "all",
    "con",
    "a\n",
    "\x00",
    "é",
    [],
    [[]],
    [1, 2],
    {},
    {"a": 1},
)
DOCUMENTS = (
    HEARTBEAT,
    RECEIPT,
    CARD,
    ROOT,
    CHARTER,
    ROSTER,
    DELEGATION,
    REVOCATION,
    DECISION,
    HALT,
)
SAMPLE_RECORDS = (*DOCUMENTS, make_header(), ITEM.head, *BODIES)


def corrupt_one_field(data: st.DataObject, value: Any) -> Any:
    """Return JSON in which one field, at any depth, is removed, replaced, extended or added."""
    if isinstance(value, (dict, list)) and value and data.draw(st.integers(0, 4)):
        keys = sorted(value) if isinstance(value, dict) else range(len(value))
        key = data.draw(st.sampled_from(list(keys)))
        changed = value.copy()
        changed[key] = corrupt_one_field(data, value[key])
        if data.draw(st.integers(0, 9)) == 0:
            del changed[key]
        return changed
    if isinstance(value, dict):
        return value | {"new": 1}
    if isinstance(value, (list, str)) and data.draw(st.booleans()):
        return value * data.draw(st.sampled_from((2, 100))) if value else value
    if isinstance(value, str) and data.draw(st.booleans()):
        return value + data.draw(st.sampled_from(("\n", "a", "é", " ")))
    return data.draw(st.sampled_from(ODD_VALUES))


@pytest.mark.parametrize("sample", SAMPLE_RECORDS, ids=lambda sample: type(sample).__name__)
@given(data=st.data())
def test_corrupted_record_is_accepted_only_if_it_still_round_trips(
    sample: Any, data: st.DataObject
) -> None:

    record_type = type(sample)
    assert validate(record_type, encode(dump(sample)), "T-1") == sample
    body = encode(corrupt_one_field(data, dump(sample)))
    parsed, rule = capture_rule_error(lambda: validate(record_type, body, "T-1"))
    if rule is None:
        assert validate(record_type, encode(dump(parsed)), "T-1") == parsed


@pytest.mark.integration
@given(st.binary() | canonical_values.map(encode))
def test_arbitrary_bytes_are_accepted_as_a_record_only_if_they_meet_all_field_limits(
    body: bytes,
) -> None:
    parsed, rule = capture_rule_error(lambda: validate(Whole, body, "T-1"))
    assert rule == "T-1" if parsed is None else is_within_limits(parsed)

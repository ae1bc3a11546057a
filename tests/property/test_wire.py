"""Wire types over random values: the ways in and out agree, and nothing but RuleError comes out."""

from __future__ import annotations

from typing import Annotated, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from soma_protocol import limits, wire
from soma_protocol.canonical import decode, encode
from soma_protocol.messages import TaskOffer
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
    """A part with limits."""

    word: Annotated[str, Matches("[a-z]*", 5)] = ""
    number: Annotated[int, Between(-5, 5)]


@record(kw_only=True)
class Whole:
    """A whole made of parts."""

    text: Annotated[str, Length(0, 5)] | None = None
    parts: Annotated[tuple[Part, ...], AtMost(3)] = ()
    best: Part | None = None


def parts_of(
    words: st.SearchStrategy[str], numbers: st.SearchStrategy[int]
) -> st.SearchStrategy[Part]:
    return st.builds(Part, word=words, number=numbers)


good_parts = parts_of(st.text("abz", max_size=5), st.integers(-5, 5))
any_parts = parts_of(st.text("abzA", max_size=6), st.integers(-6, 6) | integers)
good = st.builds(
    Whole,
    text=st.none() | texts.filter(lambda text: len(text) <= 5),
    parts=st.lists(good_parts, max_size=3).map(tuple),
    best=st.none() | good_parts,
)
anything = st.builds(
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


@given(good)
def test_there_and_back(whole: Whole) -> None:
    """What is dumped validates, and `trusted` builds what `validate` builds."""
    data = encode(dump(whole))
    assert validate(Whole, data, "T-1") == whole
    assert trusted(Whole, decode(data)) == whole


@given(anything)
def test_limits_are_exactly_those_declared(whole: Whole) -> None:
    found, rule = capture_rule_error(lambda: validate(Whole, encode(dump(whole)), "T-1"))
    assert (found == whole) == (rule is None) == is_within_limits(whole)


@given(good, st.data())
def test_damaged_bodies_are_refused_or_within_limits(whole: Whole, data: st.DataObject) -> None:
    body = data.draw(mutated_bytes(encode(dump(whole))))
    found, rule = capture_rule_error(lambda: validate(Whole, body, "T-1"))
    assert rule == "T-1" if found is None else is_within_limits(found)


ODD: tuple[Any, ...] = (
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
SAID = (HEARTBEAT, RECEIPT, CARD, ROOT, CHARTER, ROSTER, DELEGATION, REVOCATION, DECISION, HALT)
EVERY = (*SAID, make_header(), ITEM.head, *BODIES)


def spoiled(data: st.DataObject, value: Any) -> Any:
    """JSON with one member, however deep, missing, odd, doubled, longer or new."""
    if isinstance(value, (dict, list)) and value and data.draw(st.integers(0, 4)):
        places = sorted(value) if isinstance(value, dict) else range(len(value))
        at = data.draw(st.sampled_from(list(places)))
        rest = value.copy()
        rest[at] = spoiled(data, value[at])
        if data.draw(st.integers(0, 9)) == 0:
            del rest[at]
        return rest
    if isinstance(value, dict):
        return value | {"new": 1}
    if isinstance(value, (list, str)) and data.draw(st.booleans()):
        return value * data.draw(st.sampled_from((2, 100))) if value else value
    if isinstance(value, str) and data.draw(st.booleans()):
        return value + data.draw(st.sampled_from(("\n", "a", "é", " ")))
    return data.draw(st.sampled_from(ODD))


@pytest.mark.parametrize("said", EVERY, ids=lambda said: type(said).__name__)
@given(data=st.data())
def test_what_is_taken_without_pydantic_is_what_it_says(said: Any, data: st.DataObject) -> None:
    """Never more than pydantic allows, never another value; and what is right needs no pydantic."""
    form = type(said)
    assert wire._plainly(form, encode(dump(said))) == said
    body = encode(spoiled(data, dump(said)))
    plain = wire._plainly(form, body)
    judged, _ = capture_rule_error(lambda: wire._judged(form, body, "T-1"))
    assert plain == judged


@pytest.mark.parametrize(
    "text",
    [1, None, ["a"], "a" * (limits.text_chars_max + 1)],
    ids=["number", "null", "list", "too long"],
)
def test_context_file_that_is_not_a_valid_text_is_refused_without_pydantic(text: object) -> None:
    offer = dump(TaskOffer(task="c" * 26, method="agent", text="Fix it."))
    assert wire._plainly(TaskOffer, encode(offer | {"context": {"result": "a"}})) is not None
    assert wire._plainly(TaskOffer, encode(offer | {"context": {"result": text}})) is None


@given(st.binary() | canonical_values.map(encode))
def test_any_bytes_are_refused_or_within_limits(body: bytes) -> None:
    found, rule = capture_rule_error(lambda: validate(Whole, body, "T-1"))
    assert rule == "T-1" if found is None else is_within_limits(found)

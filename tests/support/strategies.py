"""Hypothesis strategies for the whole suite, and helpers that scale the number of examples.

`capture_rule_error` lets a property state "is rejected by a rule, or ...". Any exception other than
`RuleError` propagates and fails the test.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st

from soma_protocol import limits
from soma_protocol.errors import RuleError
from soma_protocol.governance.documents import Order
from soma_protocol.messages import (
    Alert,
    Answer,
    Body,
    Dispute,
    Endorsement,
    Erasure,
    Insight,
    Item,
    ItemHead,
    Note,
    Question,
    Retraction,
    build_item,
)
from soma_protocol.page import PageHeader
from soma_protocol.peer_documents import RefusedPage, StreamReceipt, to_ranges
from soma_protocol.signing import Signer
from tests.support.samples import AUTHOR, CORE, NETWORK, RECEIPT, RECIPIENT

Json = Any


def scaled_examples(full_count: int) -> int:
    """Scale the `full` profile's example count to the active profile (see `conftest.py`)."""
    factor = settings().max_examples / 100
    return max(1, round(full_count * factor))


def sample_cases[T](cases: Sequence[T]) -> Sequence[T]:
    """Return a random subset of the cases, in order, sized by the active profile."""
    count = min(scaled_examples(len(cases)), len(cases))
    return [cases[index] for index in sorted(random.sample(range(len(cases)), count))]


def pairwise_params(first_values: Collection[Any], second_values: Collection[Any]) -> list[Any]:
    """Return all pairs for `parametrize`, marking as slow all but enough to use each value."""
    period = min(len(first_values), len(second_values))
    return [
        pytest.param(first, second, marks=pytest.mark.slow if (n - m) % period else [])
        for n, first in enumerate(first_values)
        for m, second in enumerate(second_values)
    ]


def capture_rule_error[T](call: Callable[[], T]) -> tuple[T | None, str | None]:
    """Return `(result, None)`, or `(None, rule id)` if the call raises `RuleError`."""
    try:
        return call(), None
    except RuleError as caught:
        error = caught
    assert error.reason
    assert str(error).isprintable()
    return None, error.rule


texts = st.text(st.characters(exclude_categories=["Cs"]))  # all of Unicode but surrogates
keys = st.text(st.characters(max_codepoint=0x7F), max_size=8)
integers = st.integers(-limits.int_abs_max, limits.int_abs_max)
scalars = st.none() | st.booleans() | integers | texts


def _nested_containers(inner: st.SearchStrategy[Json]) -> st.SearchStrategy[Json]:
    return st.lists(inner, max_size=4) | st.dictionaries(keys, inner, max_size=4)


def _nesting_depth(value: Json) -> int:
    inside = value.values() if isinstance(value, dict) else value
    return 1 + max(map(_nesting_depth, inside), default=0) if isinstance(value, dict | list) else 0


# The depth limit leaves room for the two levels that an envelope adds.
canonical_values = st.recursive(scalars, _nested_containers, max_leaves=20).filter(
    lambda value: _nesting_depth(value) <= limits.depth_max - 2
)
canonical_objects = st.dictionaries(keys, canonical_values, max_size=5).filter(
    lambda value: _nesting_depth(value) <= limits.depth_max - 2
)

seeds = st.binary(min_size=limits.seed_bytes, max_size=limits.seed_bytes)


@st.composite
def with_shuffled_keys(draw: st.DrawFn, value: Json) -> Json:
    """Generate an equal value whose object keys are inserted in another order."""
    if isinstance(value, dict):
        names = draw(st.permutations(list(value)))
        return {name: draw(with_shuffled_keys(value[name])) for name in names}
    return (
        [draw(with_shuffled_keys(member)) for member in value] if isinstance(value, list) else value
    )


@st.composite
def mutated_bytes(draw: st.DrawFn, data: bytes) -> bytes:
    """Generate `data` with one to three spans overwritten, inserted, removed or doubled."""
    for _ in range(draw(st.integers(1, 3))):
        start = draw(st.integers(0, len(data)))
        end = draw(st.integers(start, min(len(data), start + 8)))
        inserted = st.binary(max_size=3) | st.sampled_from(b'"{}[]:,0e.-\\ uA').map(
            lambda byte: bytes((byte,))
        )
        data = data[:start] + draw(inserted | st.just(data[start:end] * 2)) + data[end:]
    return data


# These names are often close to the boundary between valid and invalid.
name_like = st.text("ab9-.@A_", max_size=limits.name_chars_max + 2) | st.sampled_from(
    ("con", "com0", "lpt9", "all", "relay", "core", "a" * limits.name_chars_max)
)
names = st.from_regex(r"[a-z0-9]([a-z0-9-]{0,20}[a-z0-9])?", fullmatch=True).map(
    lambda text: f"x{text}"  # avoids device names and reserved words
)
clusters = (
    st.lists(names, min_size=1, max_size=4)
    .map(".".join)
    .filter(lambda text: len(text) <= limits.cluster_chars_max)
)

# Wire documents

addresses = st.builds("{}@{}".format, names, clusters)
hashes = st.text("0123456789abcdef", min_size=64, max_size=64)
base32 = st.text("abcdefghijklmnopqrstuvwxyz234567", min_size=26, max_size=26)  # ids, salts, epochs
millis = st.integers(0, limits.int_abs_max)
seqs = st.integers(1, limits.int_abs_max)
words = st.from_regex(r"[a-z0-9][a-z0-9._/-]{0,20}", fullmatch=True)
lines = st.text(st.characters(exclude_categories=["Cc", "Cs"]), max_size=40)
word_lists = st.lists(words, max_size=4).map(tuple)

bodies: st.SearchStrategy[Body] = st.one_of(
    st.builds(Note, text=texts),
    st.builds(Question, text=texts, topics=word_lists),
    st.builds(Answer, text=texts, insights=st.lists(base32, max_size=3).map(tuple)),
    st.builds(
        Insight,
        text=texts,
        topics=word_lists,
        confidence=st.integers(0, 1000),
        evidence=st.lists(lines, max_size=3).map(tuple),
    ),
    st.builds(Alert, text=texts, severity=st.sampled_from(("info", "warn", "critical"))),
    st.builds(Endorsement, text=texts),
    st.builds(Dispute, reason=texts, is_outdated=st.sampled_from([None, True])),
    st.builds(Retraction, reason=texts),
    st.builds(Erasure, items=st.lists(hashes, max_size=3).map(tuple)),
)


@st.composite
def valid_items(draw: st.DrawFn, author: str = AUTHOR) -> Item:
    """Generate a valid item by `author`."""
    body = draw(bodies)
    head = st.builds(
        ItemHead,
        author=st.just(author),
        kind=st.just(body.kind),
        salt=base32,
        at=millis,
        auto=st.booleans(),
        depth=st.integers(0, 9),
        priority=st.integers(0, 4),
        re=st.none() | base32,
        thread=st.none() | base32,
        expires=st.none() | millis,
    )
    return build_item(draw(head), body)


@st.composite
def valid_headers(draw: st.DrawFn, signer: Signer = CORE) -> PageHeader:
    """Generate a valid page header without item hashes."""
    seq = draw(st.just(1) | seqs)
    return PageHeader(
        network=NETWORK,
        author=AUTHOR,
        key=signer.key,
        epoch=draw(base32),
        audience=draw(st.just("all") | addresses),
        seq=seq,
        prev=None if seq == 1 else draw(hashes),
        floor=draw(st.integers(1, seq)),
        at=draw(millis),
    )


@st.composite
def stream_receipts(draw: st.DrawFn) -> StreamReceipt:
    """Generate a stream receipt with consistent numbers."""
    received = draw(st.integers(0, 40))
    later_pages = draw(st.sets(st.integers(received + 2, received + 60)))
    return StreamReceipt(
        key=CORE.key,
        epoch=draw(base32),
        audience=RECIPIENT,
        received=received,
        head=draw(st.none() | hashes),
        processed=draw(st.integers(0, received)),
        received_ranges=to_ranges(sorted(later_pages)),
        refused=tuple(
            RefusedPage(seq=seq, rule="STREAM-2") for seq in draw(st.lists(seqs, max_size=2))
        ),
        damaged=tuple(draw(st.lists(seqs, max_size=2))),
    )


receipts = st.builds(
    replace,
    st.just(RECEIPT),
    reader_epoch=base32,
    earlier_epochs=st.lists(base32, max_size=3).map(tuple),
    seq=seqs,
    at=millis,
    streams=st.lists(stream_receipts(), max_size=3).map(tuple),
)

# With few names, scopes often overlap.
scopes = st.sampled_from(
    ("*", "acme", "eu.acme", "lab.eu.acme", "us.acme", "core@lab.eu.acme", "x@lab.eu.acme")
)
members = st.sampled_from(("core@lab.eu.acme", "x@lab.eu.acme", "core@us.acme", "core@acme"))


@st.composite
def order_sets(draw: st.DrawFn) -> dict[str, Order]:
    """Generate halts and resumes by digest, which may lift any order or an unknown one."""
    digests = [f"{number:064x}" for number in range(draw(st.integers(0, 7)))]
    lifts = st.lists(st.sampled_from([*digests, "f" * 64]), max_size=4).map(tuple)
    order = st.builds(
        Order,
        network=st.just(NETWORK),
        order=st.sampled_from(("halt", "resume")),
        scope=scopes,
        salt=base32,
        at=millis,
        lifts=lifts,
    )
    return {digest: draw(order) for digest in digests}

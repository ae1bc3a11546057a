"""Property tests for charter drafts: TOML round-trips, and bad input raises only `UsageError`."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.membership.stewards.charter_toml import (
    GOAL_STATES,
    CharterDraft,
    parse_draft,
    render_charter,
)
from soma_protocol import canonical, limits, wire
from soma_protocol.errors import UsageError
from soma_protocol.governance.documents import Budget, Charter, Goal, Rule
from soma_protocol.governance.effective import STRICTNESS
from soma_protocol.records import replace
from tests.support.samples import CHARTER, NETWORK
from tests.support.strategies import clusters, names, texts

words = st.from_regex(r"[a-z0-9][a-z0-9._/-]{0,10}", fullmatch=True)
lines = st.text(st.characters(exclude_categories=["Cs", "Cc"]), max_size=40)
positive = st.integers(1, limits.int_abs_max)
goals = st.builds(
    Goal, id=words, text=texts, state=st.sampled_from(GOAL_STATES), reason=st.none() | lines
)
rules = st.builds(
    Rule,
    effect=st.sampled_from(("send", "run", "*")),
    kind=st.sampled_from(("note", "*")),
    verdict=st.sampled_from(STRICTNESS),
)
budgets = st.builds(
    Budget,
    resource=st.sampled_from(("money", "tokens")),
    amount=st.integers(0, limits.int_abs_max),
    window_ms=positive,
)


def small_tuples(
    part: st.SearchStrategy[Any], key: Any = None
) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.lists(part, max_size=4, unique_by=key).map(tuple)


charters = st.builds(
    Charter,
    network=st.just(NETWORK),
    scope=st.just("*") | clusters | st.builds("{}@{}".format, names, clusters),
    version=positive,
    at=st.just(0),
    goals=small_tuples(goals, lambda goal: goal.id),
    values=small_tuples(lines),
    policy=small_tuples(rules),
    budgets=small_tuples(budgets),
)


@pytest.mark.integration
@given(charters)
def test_rendered_charter_round_trips(charter: Charter) -> None:
    draft = render_charter(charter)
    parsed = parse_draft(draft)
    assert (
        Charter(
            network=NETWORK,
            scope=parsed.scope or "",
            version=parsed.replaces or 0,
            at=0,
            **parsed.sections,
        )
        == charter
    )
    assert all(char.isprintable() or char == "\n" for char in draft)
    assert parse_draft(draft.replace("\n", "\r\n")) == parsed, "CRLF line endings must parse"


@pytest.mark.integration
@given(charters)
def test_parsed_charter_draft_passes_protocol_validation(charter: Charter) -> None:
    parts = parse_draft(render_charter(charter)).sections
    body = replace(Charter(network=NETWORK, version=1, at=0), **parts)
    assert wire.validate(Charter, canonical.encode(wire.dump(body)), "AUTH-1") == body


scalars = st.one_of(
    st.sampled_from(("true", "false", "1979-05-27", '"* * *"', '"1h"')),
    st.integers().map(str),
    st.floats(allow_nan=False).map(str),
    words.map(lambda word: f'"{word}"'),
)
tables = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=3).map(lambda items: f"[{', '.join(items)}]"),
    max_leaves=5,
)
field_names = st.sampled_from(
    [
        "scope",
        "replaces",
        "values",
        "goals",
        "policy",
        "budgets",
        "id",
        "text",
        "state",
        "reason",
        "effect",
        "kind",
        "verdict",
        "resource",
        "amount",
        "per",
        "key",
        "cluster",
        "roster",
    ]
)
files = st.lists(
    st.builds("{} = {}".format, field_names, tables)
    | st.builds("[[{}]]".format, field_names)
    | st.builds("[{}]".format, field_names)
    | st.text(max_size=8),
    max_size=12,
).map("\n".join)


@given(files | st.text())
def test_arbitrary_charter_file_parses_or_raises_printable_usage_error(text: str) -> None:
    try:
        draft = parse_draft(text)
    except UsageError as error:
        assert str(error).isprintable()
        return
    body = Charter(network=NETWORK, version=1, at=0, **draft.sections)
    wire.validate(Charter, canonical.encode(wire.dump(body)), "AUTH-1")


@pytest.mark.integration
@given(charters, st.data())
def test_corrupted_charter_draft_parses_or_raises_printable_usage_error(
    charter: Charter, data: st.DataObject
) -> None:
    draft = render_charter(charter)
    start = data.draw(st.integers(0, len(draft)))
    end = data.draw(st.integers(start, min(len(draft), start + 20)))
    try:
        parse_draft(draft[:start] + data.draw(st.text(max_size=3)) + draft[end:])
    except UsageError as error:
        assert str(error).isprintable()


@pytest.mark.parametrize(
    "text",
    [
        "a = " + "[" * 100_000,
        "values = " + "[" * 5_000 + "]" * 5_000,
        "replaces = " + "9" * 5_000,
        "replaces = 0x" + "f" * 5_000,
        "replaces = -1",
        "replaces = true",
        "scope = 2026-11-22",
        "values = [1979-05-27T07:32:00Z]",
        'values = "Honesty."',
        'values = ["two\\nlines"]',
        "goals = 1",
        "goals = [1]",
        "goals = [1979-05-27]",
        '[goals]\nid = "a"',
        "x" * (limits.steward_bytes_max + 1),
        "\ud800",
        'scope = "\\ud800"',
        "values = [" + '"", ' * (limits.goals_max + 1) + "]",
        "[[policy]]\neffect = '*'\nverdict = 'allowed'\n" * (limits.rules_max + 1),
    ],
    ids=lambda text: text[:24].encode("ascii", "replace").decode(),
)
def test_malformed_or_oversized_charter_draft_is_rejected(text: str) -> None:
    with pytest.raises(UsageError):
        parse_draft(text)


@pytest.mark.parametrize(
    ("text", "location"),
    [
        ("goals = ]\n", "line 1"),
        ("polcy = 1", "polcy"),
        ("[[goals]]\nid = 'Big Goal'\ntext = ''", "line 2: goals.id"),
        ("[[goals]]\nid = 'a'\ntxet = ''", "txet"),
        ("[[goals]]\nid = 'a'\ntext = ''\n[[goals]]\nid = 'a'\ntext = 'b'", "goal"),
        ("[[policy]]\neffect = 'send'\nverdict = 'notice'", "verdict"),
        ("[[policy]]\neffect = 'pubish'\nverdict = 'forbidden'", "effect"),
        ("[[policy]]\neffect = 'send'\nkind = 'notes'\nverdict = 'forbidden'", "kind"),
        ("[[budgets]]\nresource = 'cluster-money'\namount = 1\nper = '1h'", "resource"),
        ("[[budgets]]\nresource = 'money'\namount = 1\nper = '0h'", "per"),
        ("[[budgets]]\nresource = 'money'\namount = 1", "per"),
    ],
)
def test_charter_draft_error_names_its_location(text: str, location: str) -> None:
    with pytest.raises(UsageError, match=location):
        parse_draft(text)


def test_charter_draft_with_values_from_newer_software_is_rejected_instead_of_losing_them() -> None:
    for parts in (
        {"policy": (Rule(effect="send", verdict="later"),)},
        {"goals": (Goal(id="a", text="A.", state="paused"),)},
        {"budgets": (Budget(resource="money", amount=1, window_ms=0),)},
    ):
        charter = Charter(network=NETWORK, version=1, at=0, **parts)
        with pytest.raises(UsageError):
            parse_draft(render_charter(charter))


def test_charter_draft_has_instructions_and_optional_fields_may_be_omitted() -> None:
    draft = render_charter(CHARTER)
    for word in ("peer charter sign", "verdict", "per", "replaces"):
        assert word in draft
    assert parse_draft("") == CharterDraft()
    short = parse_draft(
        '[[goals]]\nid = "a"\ntext = "A."\n[[policy]]\neffect = "send"\nverdict = "allowed"'
    )
    assert short.goals == (Goal(id="a", text="A."),)
    assert short.policy == (Rule(effect="send", kind="*", verdict="allowed"),)


def test_empty_charter_draft_has_a_valid_commented_out_example_of_each_section() -> None:

    draft = render_charter(Charter(network=NETWORK, version=1, at=0))
    assert parse_draft(draft).sections == CharterDraft().sections
    lines = [line.removeprefix("# ") for line in draft.splitlines()]
    first = lines.index("[[goals]]")
    rows = [line for line in lines[first:] if line.startswith("[[") or " = " in line]
    uncommented = parse_draft("\n".join(row for row in rows if "has state" not in row))
    assert all(getattr(uncommented, name) for name in ("goals", "policy", "budgets"))

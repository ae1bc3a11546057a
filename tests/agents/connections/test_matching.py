"""The pure decision about a call, with chosen and with generated calls."""

from __future__ import annotations

import json
import re
import tomllib
from fractions import Fraction
from typing import Any
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from hypothesis import assume, event, given, settings
from hypothesis import strategies as st

from peer import Call, UsageError
from peer.agents.connections.fields import correct_call, get_content_type, parse_fields
from peer.agents.connections.matching import match_call
from peer.agents.connections.paths import normalize_call
from peer.agents.connections.rules import build_rule
from peer.agents.connections.store import PastCall
from peer.agents.definition.config import Connection, Rule
from peer.agents.definition.models.rule import parse_rule
from peer.agents.definition.rules import dump_rule, format_rule_table, hash_rule
from peer.trust.approvals.store import NO_OPTIONS, DecisionOptions
from soma_protocol.records import replace

SHOP = Connection(name="shop", url="https://shop.test")
REFUNDS = {
    "call": "POST /refunds",
    "per_day": 3,
    "fields": {
        "order": {},
        "amount": {"max": 5000, "sum_per_day": 8000},
        "notify": {"match": ["*@example.org"], "optional": True},
    },
}


def load(entry: Any) -> str | Rule:
    return parse_rule(entry, is_http=True)


def make_call(body: Any, path: str = "/refunds", method: str = "POST") -> Call:
    text = body if isinstance(body, str) else json.dumps(body)
    return normalize_call(SHOP, Call("shop", method, path, text))


def passes(entry: Any, call: Call, history: list[PastCall] | None = None) -> bool:
    return match_call(replace(SHOP, allow=(load(entry),)), call, history or []).rule is not None


@pytest.mark.parametrize(
    ("body", "is_passed"),
    [
        ({"order": "A", "amount": 5000}, True),
        ({"amount": "49.90", "notify": ["a@example.org", "b.c+d@example.org"]}, True),
        ("order=A&amount=%35", True),
        ({"amount": 5, "notify": ""}, True),
        ({"order": "A"}, False),
        ({"amount": 5, "to": "x"}, False),
        ({"amount": 5, "order": {"$ne": None}}, False),
        ({"amount": 5, "notify": ["a@example.org", "b@other.org"]}, False),
        ('{"amount": 1e3}', False),
        ('{"amount": 5, "amount": 5}', False),
        ("amount=5 euros", False),
        ("", False),
        *(
            ({"amount": amount}, False)
            for amount in (5001, 5000.01, -5, "-5", "", " 5", "5\n", "1_0", "٥", True, None, [5])
        ),
        *(
            ({"amount": 5, "notify": f"x{separator}a@example.org"}, False)
            for separator in " ,@/;\n<\\?#%\u200b＠"
        ),
        ({"amount": 5, "notify": "a@example.org.other.org"}, False),
        ({"amount": 5, "notify": "a@example.org\n"}, False),
    ],
)
def test_rule_fails_closed(body: Any, is_passed: bool) -> None:
    """CALL-32."""
    assert passes(REFUNDS, make_call(body)) is is_passed


@pytest.mark.parametrize(
    ("condition", "path", "body", "is_passed"),
    [
        ({"equals": "a*"}, "", {"x": "ab"}, False),
        ({"equals": 5}, "", "x=5", True),
        ({"equals": False}, "", "x=false", True),
        ({"equals": False}, "", {"x": "false"}, False),
        ({"equals": True}, "", {"x": 1}, False),
        ({"equals": ["a"]}, "", {"x": ["a", "b"]}, False),
        ({"match": "*"}, "", {"x": []}, False),
        ({"match": "[a]*"}, "", {"x": "ab"}, False),
        ({"match": "files/*"}, "", {"x": "files/.."}, False),
        ({"max": 5}, "?x=5", "", False),
        ({"equals": True}, "?x=true", {}, False),
        ({"match": "a*"}, "?x=ab", {}, False),
        ({}, "?x=5", {}, True),
        ({"max": 5}, "?x=5", {}, False),
        ({"max": 5, "in": "query"}, "?x=5", {}, True),
        ({"max": 5, "in": "json"}, "?x=5", "", False),
        ({"max": 5, "in": "json"}, "", "x=5", False),
        ({"max": 5}, "?y=1", {"x": 5}, False),
    ],
)
def test_condition_is_about_the_value_that_the_service_reads(
    condition: dict[str, Any], path: str, body: Any, is_passed: bool
) -> None:
    """CALL-32."""
    entry = {"call": "POST /a", "fields": {"x": condition}}
    assert passes(entry, make_call(body, f"/a{path}")) is is_passed


def test_argument_of_a_tool_does_not_pass_for_a_harmless_header() -> None:
    """CALL-32."""
    server = Connection(name="shop", mcp_command=("shop",))
    plain, other = (
        Call("shop", "post", "", data) for data in ("{}", '{"header": {"Accept": "x"}}')
    )
    rules = [build_rule(server, call, NO_OPTIONS) for call in (plain, other)]
    assert match_call(replace(server, allow=tuple(rules)), other, []).rule == rules[1] != rules[0]


def test_key_with_a_dot_does_not_pass_for_a_nested_field() -> None:
    """CALL-32."""
    entry = {"call": "POST /refunds", "fields": {"refund": {"amount": {"max": 5}}}}
    bodies = [{"refund": {"amount": 5}}, "refund[amount]=5", {"refund.amount": 5}]
    assert [passes(entry, make_call(body)) for body in bodies] == [True, True, False]


@pytest.mark.parametrize(
    ("path", "is_passed"),
    [("/o/7", True), ("/o/7?x=1", True), ("/o/", False), ("/o/7/refund", False), ("/o", False)],
)
def test_star_of_a_table_is_one_segment(path: str, is_passed: bool) -> None:
    """CALL-32."""
    assert passes({"call": "POST /o/*"}, make_call("", path)) is is_passed


@pytest.mark.parametrize(
    ("approved", "others"),
    [
        (("", "/purge?dry_run"), [("", "/purge"), ({"dry_run": ""}, "/purge")]),
        (({"ids": []},), [({},), ({"ids": None},), ({"ids": ""},)]),
    ],
)
def test_rule_from_a_call_requires_its_empty_values(approved: Any, others: list[Any]) -> None:
    """CALL-34."""
    entry = dump_rule(build_rule(SHOP, make_call(*approved), NO_OPTIONS))
    assert passes(entry, make_call(*approved))
    assert not any(passes(entry, make_call(*other)) for other in others)


def test_calls_count_for_their_rule_and_for_its_edited_form() -> None:
    """CALL-33."""
    rule, other = load(REFUNDS), load(REFUNDS | {"per_day": 4})
    history = [PastCall(make_call({"amount": 4000}), hash_rule(rule))] * 2
    call = make_call({"amount": 1})

    def match(*rules: str | Rule, calls: list[PastCall] | None = history) -> str | Rule | None:
        return match_call(replace(SHOP, allow=rules), call, calls).rule

    assert [match(rule, calls=history[:1]), match(rule), match(other)] == [rule, None, None]
    assert match(rule, other) == other
    assert [match(rule, calls=None), match("POST /*", calls=None)] == [None, "POST /*"]


names = st.sampled_from(["order", "amount", "notify"] * 3 + ["Amount", "amount[]", "a.b", "", "x"])
fragments = st.sampled_from(["5", "0", "9", ".", "e", "-", "a", "@example.org", *',@ ;&=%\n"\\'])
texts = st.one_of(
    st.sampled_from(["5", "5000", "5001", "a@example.org"]),
    st.lists(fragments, max_size=4).map("".join),
    st.text(max_size=3),
)
scalars = st.one_of(texts, st.integers(-1, 6000), st.floats(), st.booleans(), st.none())
values = st.one_of(
    scalars, scalars, st.lists(scalars, max_size=2), st.dictionaries(names, scalars, max_size=2)
)
text_pairs = st.lists(st.tuples(names, texts), max_size=2)


@st.composite
def calls(draw: st.DrawFn) -> Call:
    """Draw a call that is often close to a permitted one, and may repeat names or lack escapes."""
    amounts = [("amount", "5")] * draw(st.sampled_from([1, 1, 0]))
    style = draw(st.sampled_from(["json", "form", "raw"]))
    if style == "json":
        pairs = amounts + draw(st.lists(st.tuples(names, values), max_size=2))
        body = "{" + ",".join(f"{json.dumps(key)}:{json.dumps(item)}" for key, item in pairs) + "}"
    else:
        pairs = amounts + draw(text_pairs)
        body = urlencode(pairs) if style == "form" else "&".join(map("=".join, pairs))
    query = urlencode(draw(st.one_of(st.just([]), st.just([]), text_pairs)))
    try:
        return make_call(body, f"/refunds?{query}")
    except UsageError:
        assume(False)
        raise


def read_as_a_server(call: Call) -> list[tuple[str, Any]]:
    """Return every name and value that the standard library finds, with any separator."""

    def split(text: str) -> list[tuple[str, Any]]:
        return parse_qsl(re.sub(";(?=[^&]*=)", "&", text), keep_blank_values=True)

    is_json = get_content_type(SHOP, call) == "application/json"
    body = json.loads(call.data, object_pairs_hook=list) if is_json else split(call.data)
    return [*split(urlsplit(call.path).query), *body]


@settings(max_examples=max(400, settings().max_examples))
@given(calls())
def test_call_that_passes_is_within_the_rule_for_an_independent_parser(call: Call) -> None:
    """CALL-32."""
    is_passed = passes(REFUNDS, call)
    event(f"passed: {is_passed}")
    if not is_passed:
        return
    pairs = read_as_a_server(call)
    fields = dict(pairs)
    assert len(fields) == len(pairs)
    assert fields.keys() <= {"order", "amount", "notify"}
    assert 0 <= Fraction(str(fields["amount"])) <= 5000
    notify = fields.get("notify")
    for address in notify if isinstance(notify, list) else [notify]:
        assert re.fullmatch(r"\s*|[^\s,@/]+@example\.org", str(address or ""))


@settings(max_examples=max(400, settings().max_examples))
@given(calls(), st.data())
def test_rule_from_a_call_survives_toml_and_allows_only_that_call(
    call: Call, data: st.DataObject
) -> None:
    """CALL-34."""
    try:
        fields = parse_fields(SHOP, call)
    except UsageError:
        return
    assume(all(field.source != "text" for field in fields))
    rule = build_rule(SHOP, call, NO_OPTIONS)
    document = tomllib.loads(format_rule_table("shop", dump_rule(rule)))
    [entry] = document["connections"]["shop"]["allow"]
    assert load(entry) == rule
    assert passes(entry, call)
    name = data.draw(st.sampled_from([field.name for field in fields if type(field.value) is str]))
    other = correct_call(SHOP, call, {name: "other"})
    assert not passes(entry, other)
    assert passes(dump_rule(build_rule(SHOP, call, DecisionOptions(any_fields=(name,)))), other)

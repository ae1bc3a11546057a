"""A call's fields are the values that its service uses, and a correction changes only its own."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import parse_qs

import pytest

from peer import Call, UsageError
from peer.agents.connections.fields import correct_call, dump_values, parse_fields
from peer.agents.connections.paths import normalize_call
from peer.agents.definition.config import Connection
from soma_protocol.records import replace

SHOP = Connection(name="shop", url="https://shop.test")
MAIL = Connection(name="shop", mcp_command=("mail",))
FORM = "application/x-www-form-urlencoded"
MULTIPART = "multipart/form-data; boundary=XX"
PART = '--XX\r\nContent-Disposition: form-data; name="{}"{}\r\n\r\n{}\r\n'
UPLOAD = PART.format("to[]", "", "a") + PART.format("file", '; filename="a.txt"', "Hi") + "--XX--"


def prepare(body: str, path: str = "/", content_type: str = "") -> tuple[Connection, Call]:
    shop = replace(SHOP, headers=(("Content-Type", content_type),) if content_type else ())
    return shop, normalize_call(shop, Call("shop", "POST", path, body))


def parse(body: str, path: str = "/", content_type: str = "") -> dict[str, Any]:
    return dump_values(parse_fields(*prepare(body, path, content_type)))


@pytest.mark.parametrize(
    ("body", "content_type", "expected"),
    [
        (r'{"to": "\u006f@x", "n": 1e3}', "", {"to": "o@x", "n": 1000.0}),
        ('{"a": {"b": [1, "x"], "c": [{"d": null}]}}', "", {"a.b": [1, "x"], "a.c.0.d": None}),
        ('{"a.b": {}, "id": 90071992547409931}', "", {r"a\.b": {}, "id": "90071992547409931"}),
        ('[{"op": "add"}]', "application/json-patch+json", {"0.op": "add"}),
        ("[1, 2]", "", {"body": [1, 2]}),
        ("{}", "", {}),
        ("n=%39%39&a[b]=x+y&t[]=1&t[]=2", "", {"n": "99", "a.b": "x y", "t": ["1", "2"]}),
        (UPLOAD, MULTIPART, {"to": ["a"], "file.filename": "a.txt", "file.content": "Hi"}),
    ],
)
def test_body_is_decoded_by_its_content_type(
    body: str, content_type: str, expected: dict[str, Any]
) -> None:
    """CALL-30."""
    assert parse(body, content_type=content_type) == expected


def test_path_and_query_are_decoded_fields() -> None:
    """CALL-30."""
    assert parse("", "/users/a%40b?to=%6f") == {"path.1": "users", "path.2": "a@b", "to": "o"}


@pytest.mark.parametrize(
    ("body", "content_type"),
    [
        ("Dear guest", ""),
        ("amount=5", "application/json"),
        ('{"amount": 5}', FORM),
        ('{"amount": NaN}', ""),
        (r'{"a": "\ud800"}', ""),
        ('{"amount": 5}', "application/json; charset=utf-7"),
        ("note=a;amount=9", FORM),
        ("amount=%u0039", FORM),
        ("amount=%ff", FORM),
        (UPLOAD.replace('"a.txt"', '"a.txt"\r\nContent-Transfer-Encoding: base64'), MULTIPART),
        (f"{UPLOAD}\r\n{UPLOAD}", MULTIPART),
        pytest.param('{"a":' * 30 + "1" + "}" * 30, "", id="deep"),
    ],
)
def test_body_that_servers_read_differently_is_shown_as_it_is(body: str, content_type: str) -> None:
    """CALL-30."""
    [field] = parse_fields(*prepare(body, content_type=content_type))
    assert (field.value, field.source) == (body, "text")


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/", r'{"refund": {"amount": 5, "\u0061mount": 5000}}'),
        ("/", '{"amount": 5, "Amount": 5000}'),
        ("/", '{"a.b": 5, "a": {"b": 5000}}'),
        ("/", "amount=5&%61mount=5000"),
        ("/", "amount=5&amount[]=5000"),
        ("/", "amount=5&amount[x]=5000"),
        ("/?amount=5000", '{"amount": 5}'),
        ("/orders", '{"path": {"2": "7"}}'),
    ],
)
def test_colliding_names_are_refused(path: str, body: str) -> None:
    """CALL-30."""
    with pytest.raises(UsageError):
        parse(body, path)


def test_repeated_argument_of_a_tool_is_refused() -> None:
    """CALL-30."""
    with pytest.raises(UsageError):
        normalize_call(MAIL, Call("shop", "send", "", '{"to": "a", "to": "b"}'))


def test_correction_keeps_types_and_all_other_values() -> None:
    """CALL-31."""
    body = '{"n": 5, "id": "7", "big": 0.10000000000000000001, "a": [{"ok": true}], "to": ["x"]}'
    texts = {"n": "4.50", "id": "8", "a.0.ok": "false", "to": '["y", "z"]'}
    corrected = correct_call(*prepare(body), texts)
    assert json.loads(corrected.data, parse_float=str) == {
        "n": "4.50",
        "id": "8",
        "big": "0.10000000000000000001",
        "a": [{"ok": False}],
        "to": ["y", "z"],
    }


def test_correction_is_encoded_for_its_place() -> None:
    """CALL-31."""
    texts = {"path.2": "a b", "q": "1&r=2", "note": "x\n&amount=9", "t": '["c"]'}
    corrected = correct_call(*prepare("note=a&t[]=a&t[]=b&amount=5", "/o/7?q=1"), texts)
    assert corrected.path == "/o/a%20b?q=1%26r%3D2"
    assert parse_qs(corrected.data) == {"note": ["x\n&amount=9"], "t[]": ["c"], "amount": ["5"]}
    texts = {"file.filename": "b.txt", "file.content": "Ho"}
    upload = correct_call(*prepare(UPLOAD, content_type=MULTIPART), texts)
    assert upload.data.rstrip() == UPLOAD.replace("a.txt", "b.txt").replace("Hi", "Ho")
    assert correct_call(*prepare("Dear guest"), {"body": "Dear guests"}).data == "Dear guests"


@pytest.mark.parametrize(
    ("body", "content_type", "texts"),
    [
        ('{"n": 5}', "", {"n": "five"}),
        ('{"n": 5}', "", {"n": "true"}),
        ('{"n": 5}', "", {"other": "5"}),
        ('{"n": 90071992547409931}', "", {"n": "five"}),
        ('{"to": ["a"]}', "", {"to": "b"}),
        ('{"a": null}', "", {"a": '{"b": 1}'}),
        ("{}", "", {"path.1": ""}),
        ("Dear guest", "", {"body": "amount=5"}),
        (UPLOAD, MULTIPART, {"file.content": "a\r\n" + PART.format("admin", "", "1")[:-2]}),
    ],
)
def test_correction_that_changes_a_type_or_the_fields_is_refused(
    body: str, content_type: str, texts: dict[str, str]
) -> None:
    """CALL-31."""
    with pytest.raises(UsageError):
        correct_call(*prepare(body, "/orders", content_type), texts)

"""The canonical form of an HTTP call."""

from __future__ import annotations

import posixpath
from contextlib import suppress
from urllib.parse import unquote

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.agents.connections.paths import normalize_call
from peer.agents.connections.transport import Call
from peer.agents.definition.config import Connection
from soma_protocol.errors import UsageError
from soma_protocol.records import replace

SHOP = Connection(name="shop", url="https://shop.example.org/api?key=${KEY}")
ESCAPES = (
    *("/../admin", "..", "/a/./b", "/%2e%2E/admin", "/%252e%252e/admin", "/..%2fadmin", "/..;/a"),
    *("//evil.example/a", "/a//b", "https://evil.example/", "/a\\..\\b", "/a%5c..", "/.. /admin"),
    *("/a#b", "/a\r\nX: y", "/a%00", "/a%0d%0a", "/%c0%ae%c0%ae/a", "/\uff0e\uff0e/a", "/%u002e"),
    *("/a;x=1", "/..%3f", "/a?_method=DELETE", "/a?x=1;%5Fmethod=put", "/a?.method=x", "/\udce9"),
    *(
        "/a?$httpMethod=delete",
        "/a?rest_route=/refunds",
        "/a?KEY=mine",
        "/a?key[]=1",
        "/" + "a" * 9000,
    ),
)


def normalize(method: str, path: str, data: str = "") -> Call:
    return normalize_call(SHOP, Call("shop", method, path, data))


@pytest.mark.parametrize("method", ["GET", "POST"])
def test_path_that_a_server_could_misread_is_refused(method: str) -> None:
    """KEYS-3."""
    for path in ESCAPES:
        with pytest.raises(UsageError):
            normalize(method, path)


@pytest.mark.parametrize(
    "call",
    [
        ("TRACE", "/a"),
        ("GET", "/a", "{}"),
        ("POST", "/refunds\uff0fnotes"),
        ("POST", "/refunds%3f/notes"),
        ("POST", "/a", "x=1&_method=DELETE"),
        ("POST", "/a", '{"\\u005fmethod": "DELETE"}'),
        ("POST", "/a", '--X\r\nContent-Disposition: form-data; name="_method"\r\n\r\nPUT'),
    ],
)
def test_call_that_could_act_as_another_is_refused(call: tuple[str, ...]) -> None:
    """KEYS-3."""
    with pytest.raises(UsageError):
        normalize(*call)


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("", "/"),
        ("orders/", "/orders/"),
        ("/%6Frders?", "/orders"),
        ("@evil.example/a%40b", "/@evil.example/a@b"),
        ("/café 50%/*", "/caf%C3%A9%2050%25/%2A"),
        ("/projects/a%2fb", "/projects/a%2Fb"),
        ("/a?q=b c&method=card&next=../x", "/a?q=b%20c&method=card&next=../x"),
    ],
)
def test_ordinary_path_has_one_form(path: str, expected: str) -> None:
    assert normalize("get", path) == Call("shop", "GET", expected)


def test_body_that_only_mentions_a_method_is_kept() -> None:
    body = '{"payment_method": "card", "method": "POST", "note": "a _method"}'
    assert normalize("POST", "/a", body).data == body


@given(st.lists(st.sampled_from([*"/.%;?\\ a2", "..", "%2e", "%2f", "%25", "e", "f"]), max_size=9))
def test_accepted_path_stays_below_the_base_however_often_it_is_decoded(parts: list[str]) -> None:
    """KEYS-3."""
    with suppress(UsageError):
        call = normalize("GET", "".join(parts))
        assert normalize_call(SHOP, call) == call
        path = unquote(unquote(call.path.partition("?")[0]))
        assert posixpath.normpath(f"/api{path}/x").startswith("/api/")


def test_path_has_up_to_8000_characters_and_a_body_up_to_one_mebibyte() -> None:
    path, body = "/" + "a" * 7_999, "é" * (1 << 19)
    assert normalize("POST", path, body) == Call("shop", "POST", path, body)
    with pytest.raises(UsageError):
        normalize("POST", path + "a")
    with pytest.raises(UsageError, match=" 1 MiB"):
        normalize("POST", "/", body + "a")


@pytest.mark.parametrize(
    "body", [pytest.param("[" * 100_000, id="deep"), '["_method"]', "key=1", "5"]
)
def test_body_that_is_no_object_is_kept(body: str) -> None:
    call = normalize("POST", "/a?x-method=post&verb=PUT&other[key]=1", body)
    assert call.data == body


def test_refused_parameter_is_named_in_at_most_40_characters() -> None:
    with pytest.raises(UsageError, match=r"'methodx{34}'"):
        normalize("POST", f"/a?method{'x' * 100}=PUT")


@pytest.mark.parametrize(
    ("connection", "change"),
    [
        (SHOP, {"method": "GET"}),
        (SHOP, {"uploads": "=a.pdf", "data": "note=1"}),
        (SHOP, {"uploads": "=a.pdf\nfile=b.pdf"}),
        (SHOP, {"headers": "Content-Type: application/json"}),
        (replace(SHOP, headers=(("Content-Type", "application/json"),)), {}),
        (Connection(name="shop", mcp_command=("shop",)), {"path": ""}),
    ],
)
def test_file_that_has_no_place_in_its_call_is_refused(
    connection: Connection, change: dict[str, str]
) -> None:
    """CALL-42."""
    call = Call("shop", "POST", "/files", uploads="file=a.pdf")
    assert normalize_call(SHOP, call).uploads == call.uploads
    with pytest.raises(UsageError):
        normalize_call(connection, call._replace(**change))


@pytest.mark.parametrize("word", ["post", "options", "report"])
def test_query_may_name_the_calls_own_method_or_an_ordinary_word(word: str) -> None:
    path = f"/orders?payment_method={word}"
    assert normalize_call(SHOP, Call("shop", "POST", path)).path == path


@pytest.mark.parametrize("stated", ["application/json", "application/json; charset=utf-8"])
def test_content_type_that_a_body_gets_anyway_is_no_part_of_its_call(stated: str) -> None:
    call = Call("shop", "POST", "/orders", "{}")
    assert normalize_call(SHOP, call._replace(headers=f"Content-Type: {stated}")) == call

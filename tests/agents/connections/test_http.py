"""The HTTP transport against a real socket."""

from __future__ import annotations

import base64
import gzip
import ssl
import threading
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from peer.agents.connections import bodies, http
from peer.agents.connections.secrets import mask_files, save_secret
from peer.agents.connections.transport import Call, NoReplyError, NotSentError, Reply
from peer.agents.definition.config import Connection
from peer.home.local_peer import LocalPeer
from soma_protocol.errors import UsageError
from tests.support.servers.git_servers import write_certificates
from tests.support.servers.ports import reserve_port
from tests.support.servers.raw_http import Request, build_response, serve_http
from tests.support.turns import Team

TOKEN = "81:Zq7wLk29+xTr4"
HEADERS = (("Authorization", "Bearer ${TOKEN}"),)


@pytest.fixture
def agent(make_team: Callable[..., Team]) -> LocalPeer:
    agent = make_team(clerk=lambda _: None)["clerk"]
    save_secret(agent, "TOKEN", TOKEN)
    return agent


def send(agent: LocalPeer, url: str, *call: str, headers: Any = HEADERS) -> Reply:
    transport = http.HttpTransport(agent, Connection(name="shop", url=url, headers=headers))
    transport.connect()
    return transport.send(Call("shop", *call), "" if call[0] == "GET" else "key-1")


def test_secret_fills_the_owners_templates_but_not_the_agents_text(agent: LocalPeer) -> None:
    """KEYS-3."""
    with serve_http() as (url, requests):
        send(agent, f"{url}/bot${{TOKEN}}/?key=${{TOKEN}}", "POST", "/${TOKEN}?a=1", '"${TOKEN}"')
        send(agent, url.replace("//", "//kay%40shop:${TOKEN}@") + "/hook", "GET", "/", headers=())
    change, read = requests
    assert change.target == f"/bot{TOKEN}/$%7BTOKEN%7D?key=81%3AZq7wLk29%2BxTr4&a=1"
    assert (change.body, change.headers["authorization"]) == ('"${TOKEN}"', f"Bearer {TOKEN}")
    assert (change.headers["idempotency-key"], read.target) == ("key-1", "/hook")
    assert base64.b64decode(read.headers["authorization"][6:]).decode() == f"kay@shop:{TOKEN}"
    assert "idempotency-key" not in read.headers


def test_content_type_follows_the_body_unless_the_owner_sets_it(agent: LocalPeer) -> None:
    with serve_http() as (url, requests):
        for body in ('{"a": "é"}', "amount=5&meta[a]=b", "Hello = you"):
            send(agent, url, "POST", "/a", body)
        send(agent, url, "PUT", "/a", "{}", headers=(("Content-Type", "text/x"),))
    types = [request.headers["content-type"].split(";")[0] for request in requests]
    assert types == [
        "application/json",
        "application/x-www-form-urlencoded",
        "text/plain",
        "text/x",
    ]


def test_only_a_read_follows_a_redirect_and_only_below_the_base(agent: LocalPeer) -> None:
    """KEYS-3."""
    location = ""

    def redirect(request: Request) -> bytes:
        return build_response("new", 200 if "new" in request.target else 307, location=location)

    with serve_http() as (other, stolen), serve_http(redirect) as (url, requests):
        outside = (f"{other}/api/new", "/new", "/api2/new", "/api/../new", "/api/%2e%2e/new")
        for location in (*outside, f"{url}@{other[7:]}/api/new", f"https{url[4:]}/api/new", "//["):  # noqa: B007
            assert send(agent, f"{url}/api", "GET", "/old")[1:3] == (True, 307)
        location = "new"
        assert send(agent, f"{url}/api", "POST", "/old").status == 307
        assert ({request.target for request in requests}, stolen) == ({"/api/old"}, [])
        assert send(agent, f"{url}/api", "GET", "/old")[:3] == ("new", False, 200)
        location = "old"
        assert send(agent, f"{url}/api", "GET", "/old").is_error


def test_link_to_the_next_page_is_a_path_that_the_agent_can_use(agent: LocalPeer) -> None:
    def respond(request: Request) -> bytes:
        link = f'<{url}{request.target}&page=2>; rel="next", <http://a.example/{TOKEN}>'
        return build_response(link=link, x_total_count=9, set_cookie="session=1")

    with serve_http(respond) as (url, _):
        reply = send(agent, f"{url}/api?key=${{TOKEN}}", "GET", "/orders")
    assert dict(reply.headers) == {
        "link": '</orders?page=2>; rel="next", <http://a.example/[secret]>',
        "x-total-count": "9",
    }


@pytest.mark.parametrize("reply", [b"", b"junk\r\n"])
def test_change_without_the_services_reply_is_unknown_and_sent_once(
    agent: LocalPeer, reply: bytes
) -> None:
    with serve_http(lambda _: reply) as (url, requests), pytest.raises(NoReplyError):
        send(agent, url, "POST", "/refunds")
    assert len(requests) == 1


def test_failure_before_the_request_is_certain(
    agent: LocalPeer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("no_proxy", "*")
    authority, certificate = write_certificates(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate)
    save_secret(agent, "LINES", "one\r\nX-Two: 2")
    with serve_http(tls=context) as (url, requests):
        for base in (url, f"http://127.0.0.1:{reserve_port()}/${{TOKEN}}", f"http://{'a' * 70}"):
            with pytest.raises(NotSentError) as error:
                send(agent, base, "POST", "/refunds")
            assert TOKEN not in str(error.value)
        monkeypatch.setenv("SSL_CERT_FILE", str(authority))
        for key in ("LINES", "MISSING"):
            with pytest.raises(NotSentError):
                send(agent, url, "POST", "/refunds", headers=(("Key", f"${{{key}}}"),))
        assert requests == []
        assert send(agent, url, "POST", "/refunds").status == 200


def test_server_that_drips_its_reply_is_left(
    agent: LocalPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(http, "TIMEOUT_S", 0.05)
    has_left = threading.Event()

    def drip(request: Request) -> Iterator[bytes]:
        while not has_left.wait(0.001):
            yield b"H"

    with serve_http(drip) as (url, _), pytest.raises(NoReplyError):
        send(agent, url, "POST", "/refunds")
    has_left.set()


def test_cut_reply_says_so_and_shows_no_part_of_a_secret(
    agent: LocalPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """KEYS-2."""
    monkeypatch.setattr(http, "MAX_FILE_BYTES", 1000)
    replies = [
        build_response("." * 988 + TOKEN),
        build_response("." * 900 + TOKEN[:-1], content_length=999),
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n99\r\n" + TOKEN[:-1].encode(),
    ]
    with serve_http(lambda _: replies.pop()) as (url, _):
        while replies:
            body, _, note = send(agent, url, "POST", "/echo").text.rpartition("\n")
            assert (body.strip("."), note[0]) == ("", "[")


def test_reply_in_another_charset_or_in_binary_hides_no_secret(agent: LocalPeer) -> None:
    """KEYS-2."""
    replies = [
        build_response(gzip.compress(TOKEN.encode()), content_type=f"a/{TOKEN}"),
        build_response(TOKEN.encode("utf-16")),
        build_response(TOKEN, content_type="text/plain; charset=utf-16"),
        build_response(TOKEN.encode("utf-16"), content_type="text/plain; charset=utf-16"),
        build_response("é".encode("latin-1"), content_type="text/plain; charset=latin-1"),
        build_response("é", content_type="text/plain; charset=hex"),
    ]
    with serve_http(lambda _: replies.pop(0)) as (url, _):
        results = [mask_files(agent, send(agent, url, "GET", "/")) for _ in list(replies)]
    assert [reply.text for reply in results] == ["", "[secret]", "[secret]", "[secret]", "é", "é"]
    assert not any(reply.files for reply in results)


TEXT = "Grüße, 5 €"
DOWNLOAD = {"content_type": "text/csv; charset=cp1252", "content_disposition": "attachment"}
XML = f'<?xml version="1.0" encoding="iso-8859-15"?><a>{TEXT}</a>'


@pytest.mark.parametrize(
    ("body", "headers", "text", "has_file"),
    [
        (gzip.compress(b"a") + gzip.compress(b"b"), {"content_encoding": "gzip"}, "ab", False),
        (zlib.compress(TEXT.encode()), {"content_encoding": "deflate"}, TEXT, False),
        (zlib.compress(TEXT.encode(), wbits=-15), {"content_encoding": "deflate"}, TEXT, False),
        (b"", {"content_encoding": "br", "content_type": "image/png"}, "", False),
        (TEXT.encode("cp1252"), {"content_type": "text/csv; charset=windows-1252"}, TEXT, False),
        (TEXT.encode("utf-16"), {"content_type": "application/json"}, TEXT, False),
        (XML.encode("iso-8859-15"), {"content_type": "application/atom+xml"}, XML, False),
        (TEXT.encode("cp1252"), DOWNLOAD, TEXT, True),
        (b"caf\xe9", {"content_type": "text/plain"}, "café", True),
        (b"%PDF-1.4", {"content_type": "application/pdf"}, "", True),
        (bytes(range(256)), {}, "", True),
        (b"%PDF-1.4\n%\xe2\xe3", {"content_type": "text/html; charset=latin1"}, "", True),
        (TEXT.encode("cp1252"), {"content_type": "text/csv; charset=ISO-8859-1"}, TEXT, False),
        ("請求".encode("cp932"), {"content_type": "text/csv; charset=Windows-31J"}, "請求", False),
        (b"C:\\new", {"content_type": "text/plain; charset=unicode-escape"}, "C:\\new", False),
    ],
    ids=range(15),
)
def test_body_is_decoded_text_or_an_exact_file(
    agent: LocalPeer, body: bytes, headers: dict[str, Any], text: str, has_file: bool
) -> None:
    """CALL-40."""
    with serve_http(lambda _: build_response(body, **headers)) as (url, _):
        reply = send(agent, url, "GET", "/a")
    assert (reply.text, [file.data for file in reply.files]) == (text, [body] * has_file)


def test_incomplete_reply_fails_a_read_but_not_a_change(
    agent: LocalPeer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CALL-40."""
    monkeypatch.setattr(bodies, "MAX_FILE_BYTES", 1000)
    replies = [
        build_response(b"%PDF", content_type="application/pdf", content_length=9),
        build_response(gzip.compress(b"{}")[:-4], content_encoding="gzip"),
        build_response(gzip.compress(b" " * 1001), content_encoding="gzip"),
        build_response(b"{}", content_encoding="br"),
    ]
    with serve_http(lambda _: replies[-1]) as (url, _):
        while replies:
            with pytest.raises(NoReplyError):
                send(agent, url, "GET", "/a")
            reply = send(agent, url, "POST", "/a")
            assert (reply.is_error, reply.files, reply.text[0]) == (False, (), "[")
            replies.pop()


def test_agent_cannot_replace_a_header_of_its_owner(agent: LocalPeer) -> None:
    """CALL-45."""
    fixed = (("depth", "1"),)
    with serve_http(lambda _: build_response("", 304)) as (url, requests):
        with pytest.raises(UsageError):
            send(agent, url, "PROPFIND", "/", "<a/>", "Depth: infinity", headers=fixed)
        reply = send(agent, url, "REPORT", "/", "<a/>", "Depth: 1\naccept: a/b", headers=fixed)
    [request] = requests
    sent = [request.headers[name] for name in ("depth", "accept", "content-type")]
    assert sent == ["1", "a/b", "application/xml; charset=utf-8"]
    assert (request.body, reply.is_error) == ("<a/>", False)

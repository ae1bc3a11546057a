"""Files and headers in calls and in their replies, from a function's turn to a real socket."""

from __future__ import annotations

import email
import gzip
import io
import json
import os
import shutil
import zipfile
import zlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from peer import Call, CallError, Turn, UsageError
from peer.agents.connections import reply_files
from peer.agents.connections.http import HttpTransport
from peer.agents.connections.matching import match_call
from peer.agents.connections.rules import build_rule
from peer.agents.connections.secrets import mask_files, mask_text, save_secret
from peer.agents.connections.transport import NotSentError, Reply, ReplyFile
from peer.agents.connections.uploads import load_upload, prune_files, store_file
from peer.agents.definition.config import Condition, Connection, Rule
from peer.agents.definition.models.rule import parse_rule
from peer.agents.definition.rules import dump_rule
from peer.agents.turn import TurnFunction
from peer.agents.upload_paths import attach_files
from peer.home.caller import TURN_PROGRAM, UNREGISTERED, Caller
from peer.trust.approvals.decisions import decide, list_pending
from peer.trust.approvals.store import DecisionOptions
from soma_protocol import DAY_MS
from soma_protocol.errors import SomaError
from soma_protocol.records import replace
from tests.support import homes
from tests.support.agents.till import GITHUB_TOKEN
from tests.support.servers.raw_http import Request, build_response, serve_http
from tests.support.turns import OWNER, Team

PDF = b"%PDF-1.4\n%\xe2\xe3\xcf\xd3\n" + bytes(range(256))
SECRET = "made-up-7Qm2Vx9Lk4"


class Shop:
    """An agent with a connection to a server that always sends `response`."""

    def __init__(self, team: Team, url: str, requests: list[Request]) -> None:
        self.team = team
        self.agent = team["clerk"]
        self.folder = team.network.base / "clerk"
        self.url = url
        self.requests = requests
        self.response = build_response(PDF, content_type="application/pdf", etag='"v2"')
        (self.folder / "offer.pdf").write_bytes(PDF)
        save_secret(self.agent, "KEY", SECRET)

    def run(self, function: TurnFunction, *allow: str | Rule) -> None:
        connection = Connection(name="shop", url=self.url, allow=allow)
        self.team.configure("clerk", connections=(connection,))
        self.team.services["shop"] = HttpTransport(self.agent, connection)
        self.team.functions["clerk"] = function
        self.team.api().send("clerk", "Do it.", kind="question")
        self.team.run(2)

    def call(self, *call: str, allow: str | Rule = "* *", **options: Any) -> Any:
        """Return the result or the error of a call in a new turn."""
        results: list[object] = []

        def take_turn(turn: Turn) -> None:
            try:
                results.append(turn.call("shop", *call, **options))
            except SomaError as error:
                results.append(error)

        self.run(take_turn, allow)
        return results[0]

    def approve(self) -> None:
        [approval] = list_pending(self.team[OWNER])
        decide(self.team[OWNER], approval, approve=True)
        self.team.run(2)


@pytest.fixture
def shop(make_team: Callable[..., Team]) -> Iterator[Shop]:
    shops: list[Shop] = []
    with serve_http(lambda _: shops[0].response) as (url, requests):
        shops.append(Shop(make_team(clerk=lambda _: None), url, requests))
        yield shops[0]


def test_download_is_bytes_and_a_file_that_can_be_attached(shop: Shop) -> None:
    """CALL-40, CALL-41."""
    replies = []

    def forward(turn: Turn) -> None:
        replies.append(turn.call("shop", "GET", "/invoices/7"))
        turn.send(OWNER, "The invoice.", attachments=replies[0].files)
        replies.append(Path(replies[0].files[0]).read_bytes())

    shop.run(forward)
    assert replies == [PDF, PDF]
    assert (Path(replies[0].files[0]).name, replies[0].headers) == ("7.pdf", {"etag": '"v2"'})
    assert len(shop.team.api().inbox(offline=True)[0].attachments) == 1


@pytest.mark.parametrize(
    ("name", "content", "headers"),
    [
        ("a.txt", "_method=DELETE", {"Content-Type": "application/x-www-form-urlencoded"}),
        ("a.txt", "--a\r\n", {"Content-Type": "multipart/mixed; boundary=a"}),
        ("a.pdf", '{"_method": "DELETE"}', {}),
        ("a.json", " " * (1 << 20) + '{"amount": 9999}', {}),
    ],
    ids=range(4),
)
def test_file_as_the_body_cannot_carry_unchecked_fields(
    shop: Shop, name: str, content: str, headers: dict[str, str]
) -> None:
    """CALL-42."""
    (shop.folder / name).write_text(content)
    assert isinstance(shop.call("POST", "/a", upload=name, headers=headers), UsageError)
    assert shop.requests == []


@pytest.mark.parametrize("name", ["receipt.pdf", "refund.json"])
def test_approver_sees_the_fields_of_a_json_file(shop: Shop, name: str) -> None:
    """CALL-42."""
    (shop.folder / name).write_text('{"amount": 9999}')
    shop.call("POST", "/refunds", upload=name, allow="POST /b")
    [approval] = list_pending(shop.team[OWNER])
    shop.approve()
    assert (approval.fields["amount"], shop.requests[0].body) == (9999, '{"amount": 9999}')


def test_text_of_a_reply_can_be_sent_like_any_other(shop: Shop) -> None:
    shop.response = build_response("sold out")
    shop.run(lambda turn: turn.send(OWNER, turn.call("shop", "GET", "/")) and None)
    assert ("note", "sold out") in shop.team.read_inbox()


def test_approved_upload_is_the_file_as_it_was_and_its_reply_reaches_a_later_turn(
    shop: Shop,
) -> None:
    """CALL-41, CALL-42, CALL-45."""
    results: list[object] = []

    def upload(turn: Turn) -> None:
        results.extend(
            Path(path).read_bytes() for each in turn.messages for path in each.attachments
        )
        (shop.folder / "offer.pdf").write_bytes(PDF)
        try:
            reply = turn.call("shop", "PUT", "/a", upload="offer.pdf", headers={"if-match": '"v1"'})
        finally:
            (shop.folder / "offer.pdf").write_bytes(b"changed")
        results.extend([reply, reply.headers])

    shop.run(upload)
    [approval] = list_pending(shop.team[OWNER])
    assert approval.fields["body.upload"].startswith(f"offer.pdf ({len(PDF)} bytes, sha256:")
    assert (approval.fields["header.If-Match"], shop.requests) == ('"v1"', [])
    shop.approve()
    [request] = shop.requests
    assert (request.data, request.headers["if-match"]) == (PDF, '"v1"')
    assert request.headers["content-type"] == "application/pdf"
    assert results == [PDF, PDF, {"etag": '"v2"'}]
    assert '"v2"' in shop.team.prompts["clerk"][-1]


def test_approved_call_whose_file_is_lost_fails_and_can_be_made_again(shop: Shop) -> None:
    """CALL-42."""
    shop.call("PUT", "/a", upload="offer.pdf", allow="POST /b")
    shutil.rmtree(Path(str(shop.agent.folder), "call_files"))
    shop.team.functions["clerk"] = lambda turn: (
        turn.call("shop", "PUT", "/a", upload="offer.pdf") and None
    )
    shop.approve()
    assert [call.state for call in homes.list_calls(shop.agent)] == ["failed", "done"]
    assert [request.data for request in shop.requests] == [PDF]


@pytest.mark.parametrize("method", ["OPTIONS", "PROPFIND", "REPORT"])
def test_webdav_query_is_sent_with_its_body_and_needs_no_approval(shop: Shop, method: str) -> None:
    """CALL-45."""
    shop.response = build_response("<multistatus/>")
    assert shop.call(method, "/stays/", data="<query/>", allow="POST /b") == "<multistatus/>"
    assert [request.data for request in shop.requests] == [b"<query/>"]


def test_calls_with_other_headers_or_content_are_not_replays(shop: Shop) -> None:
    """CALL-42, CALL-45."""

    def change(turn: Turn) -> None:
        for version, content in [("1", b"a"), ("2", b"a"), ("2", b"b")]:
            (shop.folder / "a").write_bytes(content)
            turn.call("shop", "PUT", "/a", upload="a", headers={"If-Match": version})
        if len(shop.team.briefings["clerk"]) == 1:
            raise RuntimeError("crash")

    shop.run(change, "PUT /a")
    shop.team.run(3)
    assert len(shop.team.briefings["clerk"]) == 2
    assert len({request.headers["idempotency-key"] for request in shop.requests}) == 3
    assert len(shop.requests) == 3


def test_form_has_its_values_and_exact_files(shop: Shop) -> None:
    """CALL-42."""
    (shop.folder / 'ü "b".txt').write_bytes(b"\r\n--\r\n")
    files = {"scan": "offer.pdf", "notes[]": 'ü "b".txt'}
    shop.call("POST", "/a", data={"order": 7, "meta": {"a": "é&"}}, upload=files)
    [request] = shop.requests
    head = f"Content-Type: {request.headers['content-type']}\r\n\r\n".encode()
    parts: Any = email.message_from_bytes(head + request.data).get_payload()
    assert [
        (part.get_param("name", header="content-disposition"), part.get_payload(decode=True))
        for part in parts
    ] == [
        ("order", b"7"),
        ("meta", '{"a": "é&"}'.encode()),
        ("scan", PDF),
        ("notes[]", b"\r\n--\r\n"),
    ]
    assert 'filename="ü %22b%22.txt"'.encode() in request.data


@pytest.mark.parametrize(
    ("names", "options", "is_sent"),
    [
        (["scan"], {"upload": {"scan": "offer.pdf"}}, False),
        ([], {"upload": "offer.pdf"}, False),
        (["scan.upload"], {"upload": {"scan": "offer.pdf"}}, True),
        ([], {"headers": {"Depth": "infinity"}}, False),
        (["a"], {"data": "a=1", "headers": {"Content-Type": "text/csv"}}, False),
        (["a"], {"data": {"a": 1}, "headers": {"Content-Type": "application/json"}}, True),
        ([], {"headers": {"If-Match": "1", "Accept": "text/csv"}}, True),
    ],
)
def test_rule_with_fields_covers_only_the_files_and_headers_that_it_lists(
    shop: Shop, names: list[str], options: dict[str, Any], is_sent: bool
) -> None:
    """CALL-42, CALL-45."""
    rule = Rule(call="POST /a", fields=tuple(Condition(name=name) for name in names))
    shop.call("POST", "/a", allow=rule, **options)
    assert (len(shop.requests), len(list_pending(shop.team[OWNER]))) == (is_sent, not is_sent)


def test_approval_for_good_covers_other_files_and_versions_as_chosen() -> None:
    call = Call("shop", "PUT", "/a", "", "Depth: 0\nIf-Match: 1", "scan=a (1 bytes, sha256:0)")
    connection = Connection(name="shop", url="https://shop.test")
    rule = build_rule(connection, call, DecisionOptions(any_fields=("scan.upload",)))
    assert parse_rule(dump_rule(rule), is_http=True) == rule
    other = call._replace(headers="Depth: 0\nIf-Match: 2", uploads="scan=b (1 bytes, sha256:1)")
    verdicts = [
        match_call(replace(connection, allow=(rule,)), each, []).rule
        for each in (other, other._replace(headers="Depth: 1"))
    ]
    assert verdicts == [rule, None]


def test_mailbox_gets_references_only_for_paths_that_the_agent_may_read(shop: Shop) -> None:
    """CALL-42."""
    agent = replace(shop.agent, caller=Caller(UNREGISTERED, program=TURN_PROGRAM))
    mailbox = Connection(name="mail", imap="imaps://mail.test")
    shop.team.configure("clerk", engines=("claude",), function="")

    def attach(paths: object) -> Any:
        call = Call("mail", "send", "", json.dumps({"attachments": paths}))
        return json.loads(attach_files(agent, mailbox, call).data)["attachments"]

    [reference] = attach(["offer.pdf"])
    assert load_upload(agent, reference) == ReplyFile("offer.pdf", PDF)
    outside = shop.folder.parent / "private.txt"
    outside.write_bytes(b"private")
    (shop.folder / "link").symlink_to(outside)
    (shop.folder / "key").write_bytes(b"\0soma_key_" + b"Zq7Xw3" * 8)
    for paths in ([reference], reference, [[reference]], [str(outside)], ["link"], ["key"], ["\0"]):
        with pytest.raises(SomaError):
            attach(paths)
    [copy] = Path(str(agent.folder), "call_files").iterdir()
    copy.write_bytes(PDF[::-1])
    with pytest.raises(NotSentError):
        load_upload(agent, reference)


def test_copy_is_deleted_once_no_call_names_it(shop: Shop) -> None:
    shop.call("PUT", "/a", upload="offer.pdf", allow="POST /b")
    store_file(shop.agent, ReplyFile("unused", b"a"))
    folder = Path(str(shop.agent.folder), "call_files")
    for age_ms, count in [(0, 2), (2 * DAY_MS, 1)]:
        for path in folder.iterdir():
            os.utime(path, (0, (shop.team.clock.wall_ms() - age_ms) / 1000))
        prune_files(shop.agent)
        assert len([*folder.iterdir()]) == count
    assert [path.read_bytes() for path in folder.iterdir()] == [PDF]


def test_turn_that_downloads_much_keeps_its_latest_files(
    shop: Shop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reply_files, "MAX_TURN_BYTES", 2 * len(PDF))
    kept: list[bool] = []

    def download(turn: Turn) -> None:
        paths = [turn.call("shop", "GET", f"/{name}").files[0] for name in "abc"]
        kept.extend(map(os.path.exists, paths))

    shop.run(download)
    assert kept == [False, True, True]


def test_file_is_masked_without_changing_its_length(shop: Shop) -> None:
    """CALL-43."""
    secrets = f" {SECRET} {GITHUB_TOKEN} "
    data = PDF + secrets.encode() + secrets.encode("utf-16-le") + secrets.encode("utf-16-be")
    disposition = f'attachment; filename="../{SECRET}.pdf"'
    shop.response = build_response(data, content_type="a/b", content_disposition=disposition)
    reply = shop.call("GET", "/a")
    assert (len(reply), reply[: len(PDF)], len(reply.notices)) == (len(data), PDF, 1)
    assert not any(part in reply.replace(b"\0", b"") for part in (b"7Qm2", b"Zq7X"))
    assert Path(reply.files[0]).name == "[secret].pdf"


def build_archive(content: bytes) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("first", PDF)
        archive.writestr("second", content)
    return buffer.getvalue()


@pytest.mark.parametrize(
    "compress", [gzip.compress, build_archive, lambda data: b"stream\n" + zlib.compress(data)]
)
def test_file_with_a_compressed_secret_is_withheld(
    shop: Shop, compress: Callable[[bytes], bytes]
) -> None:
    """CALL-43."""
    harmless = Reply("", files=(ReplyFile("a", compress(b"harmless " * 9)),))
    assert mask_files(shop.agent, harmless) == harmless
    shop.response = build_response(compress(SECRET.encode() * 9), content_type="a/b")
    assert isinstance(shop.call("GET", "/a"), CallError)
    reply = shop.call("POST", "/a")
    assert (reply, reply.files, len(reply.notices)) == ("", (), 1)


def test_files_of_one_reply_share_the_limit_on_decompression(shop: Shop, monkeypatch) -> None:
    """CALL-43."""
    monkeypatch.setattr("peer.agents.connections.secrets.MAX_FILE_BYTES", 100_000)
    inflate = Mock(wraps=zlib.decompressobj)
    monkeypatch.setattr(zlib, "decompressobj", inflate)
    bomb = ReplyFile("a.gz", gzip.compress(bytes(60_000)))
    assert len(mask_files(shop.agent, Reply("", files=[bomb] * 100)).files) == 100
    assert inflate.call_count == 2


def test_no_value_is_masked_for_its_name_alone(shop: Shop) -> None:
    """CALL-43."""
    opaque = "c7Hq2Lw9Zr4Tn8Bv1Xk5Md3P"
    page = {
        "continuation_token": opaque,
        "client_secret": opaque,
        "cursor": f"eyJ{opaque}.eyJ{opaque}.{opaque}",
        "next": f"https://shop.test/a?sig={opaque * 2}",
    }
    masked = mask_text(shop.agent, json.dumps(page | {"a": SECRET, "b": GITHUB_TOKEN}))
    assert json.loads(masked) == page | {"a": "[secret]", "b": "[secret]"}


def test_invalid_call_is_not_sent(shop: Shop) -> None:
    """CALL-42, CALL-45."""
    cases: list[dict[str, Any]] = [
        {"headers": {"Authorization": "Bearer a"}},
        {"headers": {"Accept": "a\r\nX-HTTP-Method-Override: DELETE"}},
        {"headers": {"Accept": "a\rb"}},
        {"headers": {"Depth": 1, "depth": 0}},
        {"headers": {"Content-Type": "text/plain, application/json"}, "data": "a"},
        {"headers": {"Content-Type": "a/b; boundary=a; Boundary=b"}, "data": "a"},
        {"headers": {"Content-Type": "application/json; charset=utf-7"}, "data": "{}"},
        {"headers": {"Content-Type": "text/plain"}, "data": "a=1&%61mount=9"},
        {"data": {"header": {"if-match": "1"}}},
        {"data": b"a"},
        {"upload": "offer.pdf", "data": "a=1"},
        {"upload": "missing.pdf"},
        {"upload": {"_method": "offer.pdf"}},
        {"upload": {'a"\n=': "offer.pdf"}},
        {"upload": {"a": "offer.pdf"}, "data": {"b\r\n": 1}},
        {"upload": {"a": "offer.pdf"}, "data": {"_method": "DELETE"}},
    ]

    def try_all(turn: Turn) -> None:
        for options in cases[:]:
            with pytest.raises(UsageError):
                turn.call("shop", "POST", "/a", **options)
            cases.remove(options)

    shop.run(try_all)
    assert (cases, shop.requests) == ([], [])

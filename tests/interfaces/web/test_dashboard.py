"""Tests of the dashboard's authentication, pages and forms."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from peer import Message
from peer.home import lock
from peer.home.local_peer import LocalPeer
from peer.interfaces.api.peer import Peer
from peer.interfaces.views.members import Member
from peer.interfaces.views.models import Status
from peer.interfaces.views.status import build_status
from peer.interfaces.web import auth, server, sync, team
from peer.interfaces.web.network import members as network_members
from peer.interfaces.web.server import POLL_INTERVAL_S, stream_changes
from soma_protocol.messages import Insight
from soma_protocol.records import replace
from tests.support import homes
from tests.support.peer_cli import PeerCli
from tests.support.processes import ChildProcess
from tests.support.servers.ports import reserve_port
from tests.support.web_client import (
    ADDRESS,
    ORIGIN,
    ParsedPage,
    WebClient,
    list_get_routes,
    make_dashboard_network,
)

HOSTILE = (
    "<script>alert(1)</script>",
    '"><img src=x onerror=alert(1)>',
    "'onmouseover='alert(1)",
    "{{ 7 * 7 }} {% raw %} `<b>code</b>`",
    "\u202egnp.exe\u2066 \x1b[2J \x07",
    "</blockquote></li><form action=https://evil.example><button>Approve</button></form>",
    "javascript:alert(1)",
)


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_dashboard_network(tmp_path)


@pytest.fixture
def kay(cli: PeerCli) -> WebClient:
    return WebClient(cli).log_in()


@pytest.fixture
def core(cli: PeerCli) -> Iterator[Peer]:
    with Peer.open(home=str(cli.home), name="core") as peer:
        peer.tick()  # This tick learns that kay is a member.
        yield peer


def tick_peer(cli: PeerCli, name: str = "kay") -> None:
    with Peer.open(home=str(cli.home), name=name) as peer:
        peer.tick()


def make_path_params(cli: PeerCli) -> dict[str, str]:
    """Return a valid value for each path parameter of the routes."""
    with Peer.open(home=str(cli.home), name="core") as peer:
        insight = peer.share("copper conducts", topics=["metal"], confidence=0.9).ids[0]
        tick_peer(cli)
        return {"id": insight, "name": "core", "turn": "1"}


def list_get_paths(cli: PeerCli) -> list[str]:
    params = make_path_params(cli)
    return [path.format(**params) for path in list_get_routes()]


@pytest.mark.integration
def test_every_dashboard_route_rejects_a_client_that_is_not_logged_in(cli: PeerCli) -> None:
    stranger = WebClient(cli)
    for path in [*list_get_paths(cli), "/live", "/style.css", "/enter", "/enter?t=x", "/nothing"]:
        body = stranger.get(path, 403)
        assert "peer web" in body
        assert "core" not in body
    stranger.client.cookies.set("peer", "x" * 32)
    stranger.get("/", 403)


@pytest.mark.costly
def test_login_link_works_once_and_expires_after_two_minutes(cli: PeerCli) -> None:
    first = WebClient(cli)
    second = WebClient(cli)
    link = first.issue_login_token()
    late = first.issue_login_token()
    assert first.client.get("/enter", params={"t": link}).status_code == 200
    assert second.client.get("/enter", params={"t": link}).status_code == 403
    now_ms = second.site.clock.wall_ms()
    second.site.clock.wall_ms = lambda: now_ms + auth.LOGIN_LINK_TTL_MS + 1  # type: ignore[method-assign]
    assert second.client.get("/enter", params={"t": late}).status_code == 403
    first.get("/")


@pytest.mark.costly
def test_session_survives_server_restart_and_is_stored_only_as_hash(
    cli: PeerCli, kay: WebClient
) -> None:
    restarted = WebClient(cli)
    secret = kay.client.cookies["peer"]
    restarted.client.cookies.set("peer", secret)
    restarted.get("/")
    assert secret.encode() not in b"".join(
        file.read_bytes() for file in cli.get_peer_dir("kay").glob("home.db*")
    )
    cookie = kay.client.get("/enter", params={"t": kay.issue_login_token()}).headers["set-cookie"]
    assert {"HttpOnly", "SameSite=strict"} <= set(cookie.split("; "))


@pytest.mark.costly
@pytest.mark.parametrize(
    "headers",
    [
        {"host": "evil.example"},
        {"host": "127.0.0.1:8420"},
        {"host": ADDRESS.replace("8420", "8421")},
        {"origin": "https://evil.example"},
        {"origin": "null"},
        {"origin": ORIGIN.replace("8420", "8421")},
        {"origin": ""},
        {},
    ],
)
def test_request_with_foreign_host_or_origin_is_rejected(
    kay: WebClient, core: Peer, headers: dict[str, str]
) -> None:
    """This covers DNS rebinding, other local programs and cross-site forms."""
    form = {"to": "core", "text": "hello", "form": "1"}
    response = kay.client.post("/run/send", data=form, headers=headers)
    assert response.status_code == 403
    if "host" in headers:
        assert kay.client.get("/", headers=headers).status_code == 403
    core.tick()
    assert core.inbox() == []


@pytest.mark.integration
def test_every_response_has_security_and_no_cache_headers(kay: WebClient, cli: PeerCli) -> None:
    for path in (*list_get_paths(cli), "/page.js", "/nothing", "/enter"):
        headers = kay.client.get(path).headers
        policy = headers["content-security-policy"]
        assert "default-src 'none'" in policy
        assert "unsafe" not in policy
        assert "frame-ancestors 'none'" in policy
        assert (headers["cache-control"], headers["x-content-type-options"]) == (
            "no-store",
            "nosniff",
        )


@pytest.mark.integration
@pytest.mark.parametrize("text", HOSTILE)
def test_hostile_text_is_escaped_on_every_dashboard_page(
    cli: PeerCli, kay: WebClient, core: Peer, text: str
) -> None:
    mail = core.send("kay", text).ids[0]
    core.send("kay", text, kind="question")
    core.alert(text)
    insight = core.send(
        "all", Insight(text=text, topics=("metal",), evidence=(text.strip("\u202e\x07")[:9],))
    ).ids[0]
    core.ask(text)
    tick_peer(cli)
    detail_paths = (
        f"/messages/{mail}?trace={mail}",
        f"/messages?before={mail}",
        f"/knowledge/{insight}",
    )
    for path in ("/", "/messages", "/knowledge", "/knowledge?q=metal", "/network", *detail_paths):
        page = kay.get(path)
        parsed = ParsedPage(page)
        assert parsed.active_content == [], path
        assert parsed.tags.isdisjoint(("img", "iframe", "object")), path
        assert not {"\u202e", "\u2066", "\x1b", "\x07"} & set(page), path
        assert "7 * 7" not in text or " 49 " not in parsed.text, path


@pytest.mark.integration
def test_dashboard_of_an_empty_network_explains_how_to_add_peers(tmp_path: Path) -> None:
    cli = PeerCli(tmp_path)
    cli("init", "share", "--as", "kay", "--no-passphrase", "--every", "never")
    cli("tick")
    page = WebClient(cli).log_in().get("/")
    assert "peer agent add" in page
    assert "peer member invite server --mine" in page
    for path in ("/messages", "/messages/new", "/knowledge", "/knowledge/graph", "/network"):
        WebClient(cli).log_in().get(path)


@pytest.mark.costly
def test_large_cluster_lists_its_dead_peers_first_and_the_others_on_request(
    kay: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    template = Member(
        name="x",
        state="alive",
        phi=0.0,
        last_seen_s=60,
        lifecycle="idle",
        left=False,
        reputation=0.5,
    )
    neighbours = [
        replace(template, name=f"w{index}", state="dead" if index in (7, 8) else "alive")
        for index in range(300)
    ]

    def build_large_status(peer: LocalPeer, *, summarize: bool) -> Status:
        return replace(build_status(peer, summarize=summarize), neighbours=tuple(neighbours))

    monkeypatch.setattr(network_members, "list_members", lambda peer: neighbours)
    monkeypatch.setattr(team, "build_status", build_large_status)
    assert "2 peers are not responding." in kay.get("/")
    assert ">w7<" in kay.get("/network")
    assert "2 peers are not responding." in kay.get("/network")
    assert ">w9<" not in kay.get("/network")
    assert ">w9<" in kay.get("/network?page=15")


@pytest.mark.costly
def test_very_long_message_is_shown_collapsed(cli: PeerCli, kay: WebClient, core: Peer) -> None:
    text = "word " * 11_999 + "last"
    message_id = core.send("kay", text).ids[0]
    tick_peer(cli)
    page = kay.get(f"/messages/{message_id}")
    assert page.count(text) == 1
    assert "<summary>Show all 59,999 characters" in page
    assert len(kay.get("/")) < 20_000


@pytest.mark.integration
def test_viewing_a_message_marks_it_read_unless_it_is_a_question_or_a_browser_prefetch(
    cli: PeerCli, kay: WebClient, core: Peer
) -> None:
    note = core.send("kay", "a note").ids[0]
    asked = core.send("kay", "why?", kind="question").ids[0]
    tick_peer(cli)

    def unread() -> set[str]:
        return {message.id for message in read_inbox(kay)}

    kay.get("/messages")
    kay.client.get(f"/messages/{note}", headers={"sec-purpose": "prefetch;prerender"})
    assert unread() == {note, asked}
    kay.get(f"/messages/{note}")
    kay.get(f"/messages/{asked}")
    assert unread() == {asked}
    assert "/run/message/reply" in kay.get("/")
    kay.post("/run/message/reply", id=asked, text="because")
    assert unread() == set()


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_text_colours_meet_wcag_contrast_ratio(scheme: str) -> None:
    """WCAG requires a ratio of at least 4.5."""
    style = (Path(server.__file__).parent / "static" / "style.css").read_text(encoding="utf-8")
    light, dark = re.findall(r":root \{(.*?)\}", style, re.DOTALL)[:2]
    colours = dict(re.findall(r"--([\w-]+): #(\w+);", light if scheme == "light" else light + dark))

    def brightness(name: str) -> float:
        digits = (
            colours[name]
            if len(colours[name]) == 6
            else "".join(value * 2 for value in colours[name])
        )
        channels = [int(digits[offset : offset + 2], 16) / 255 for offset in (0, 2, 4)]
        linear = [
            value / 12.92 if value <= 0.04045 else ((value + 0.055) / 1.055) ** 2.4
            for value in channels
        ]
        return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]

    for text, background in (
        ("ink", "paper"),
        ("soft", "paper"),
        ("bad", "paper"),
        ("ink", "shade"),
        ("soft", "shade"),
        ("on-attention", "attention"),
    ):
        low, high = sorted((brightness(text), brightness(background)))
        assert (high + 0.05) / (low + 0.05) >= 4.5, (text, background)


@pytest.mark.integration
def test_reloading_a_dashboard_page_does_not_write_to_the_database(
    cli: PeerCli, kay: WebClient, core: Peer
) -> None:
    """Otherwise, open pages would make each other refresh forever."""
    core.send("kay", "hello")
    paths = list_get_paths(cli)
    with kay.site.open_peer() as peer:
        for path in paths:
            kay.client.get(path)
            before = homes.get_data_version(peer)
            kay.client.get(path)
            assert homes.get_data_version(peer) == before, path


@pytest.mark.costly
def test_event_stream_emits_event_when_home_changes(
    cli: PeerCli, kay: WebClient, core: Peer
) -> None:
    stop_flags: list[bool] = []

    async def listen() -> None:
        changes = stream_changes(str(cli.get_peer_dir("core")), "/", lambda: bool(stop_flags))
        await anext(changes)  # The stream always starts with one event.
        waiting = asyncio.ensure_future(anext(changes))
        await asyncio.sleep(3 * POLL_INTERVAL_S)
        assert not waiting.done()
        core.send("kay", "now")
        assert await asyncio.wait_for(waiting, 5)
        stop_flags.append(True)
        assert [event async for event in changes] == []

    asyncio.run(listen())


@pytest.mark.integration
def test_reply_send_endorse_dispute_and_mute_forms_take_effect(
    cli: PeerCli, kay: WebClient, core: Peer
) -> None:
    asked = core.send("kay", "why?", kind="question").ids[0]
    insight = core.share("copper conducts", topics=["metal"]).ids[0]
    tick_peer(cli)
    page = kay.get("/")
    form_id = kay.find_form_id(page, "/run/message/reply")
    body = kay.post(
        "/run/message/reply", form=form_id, id=asked, text="so that\r\nit works", next="/"
    )
    assert "delivered to" in body
    assert "/run/message/reply" not in body
    kay.post("/run/send", form="a", to="core", text="a secret")
    kay.post("/run/knowledge/rate", form="b", id=insight, verdict="helped")
    core.tick()
    assert [(message.text, message.encrypted) for message in core.inbox()] == [
        ("so that\nit works", True),
        ("a secret", True),
    ]
    assert core.why(insight).support == 1
    kay.post("/run/knowledge/rate", form="c", id=insight, verdict="wrong", reason="mine does not")
    core.tick()
    assert "mine does not" in str(core.why(insight).opinions)
    kay.post("/run/knowledge/mute", form="d", subject="core")
    assert cli("knowledge", "mute", "--as", "kay", "--json").json == ["core@lab"]


@pytest.mark.integration
def test_form_submitted_repeatedly_is_executed_once(
    cli: PeerCli, kay: WebClient, core: Peer
) -> None:
    """This happens on a double click or a reload."""
    with ThreadPoolExecutor(4) as pool:
        sent = [
            pool.submit(kay.post, "/run/send", form="1", to="core", text="once") for _ in "1234"
        ]
        assert all("delivered to core" in future.result() for future in sent)
    kay.post("/run/send", form="2", to="core", text="once")
    core.tick()
    assert [message.text for message in core.inbox()] == ["once", "once"]


@pytest.mark.costly
def test_failed_form_shows_error_and_preserves_submitted_text(kay: WebClient) -> None:
    body = kay.post("/run/send", 404, form="1", to="nobody-here", text="a long <i>letter</i>")
    assert "a long &lt;i&gt;letter&lt;/i&gt;" in body
    assert "“Text” is empty" in kay.post("/run/send", 400, form="1", to="core", text=" ")
    kay.post("/run/send", 413, text="x" * 2_000_000)
    kay.post("/knowledge/aaaaaaaa/explode", 404, form="1")
    kay.post("/peers/core/explode", 404, form="1")
    kay.get("/messages/aaaaaaaa", 404)


@pytest.mark.costly
def test_dashboard_of_a_non_steward_peer_cannot_sign_with_the_stewards_key(cli: PeerCli) -> None:
    """WEB-2: the key is in the same home and has no passphrase."""
    scout = WebClient(cli, "scout").log_in()
    for path in ("/run/halt", "/run/resume"):
        scout.post(path, 403, form=path)
    assert "/run/halt" not in scout.get("/network")
    assert cli("network", "show", "--json").json["halts"] == []


@pytest.mark.integration
def test_steward_form_requires_passphrase_and_never_stores_it(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("right-horse")
    cli = PeerCli(tmp_path)
    key = ("--passphrase-file", str(secret))
    cli("init", "share", "--as", "kay", *key, "--every", "never")
    cli("join", "share", "--name", "core")
    cli("member", "admit", "core", *key)
    cli("tick", "--all")
    kay = WebClient(cli).log_in()
    assert "Passphrase of kay" in kay.get("/network")
    for wrong in ("", "wrong-horse"):
        body = kay.post(
            "/run/halt",
            400,
            form="1",
            passphrase=wrong,
            reason="a test",
            scope="core",
            next="/network",
        )
        assert "passphrase" in body
        assert "wrong-horse" not in body
    body = kay.post(
        "/run/halt",
        form="1",
        passphrase="right-horse",
        reason="--for 2h",
        scope="core",
        next="/network",
    )
    assert "halted" in body
    halts = cli("network", "show", "--json").json["halts"]
    assert [(halt["scope"].partition("@")[0], halt["reason"]) for halt in halts] == [
        ("core", "--for 2h")
    ]
    assert "resume" in kay.get("/network")
    kay.post("/run/resume", form="2", passphrase="right-horse", scope="core", next="/network")
    secret.unlink()
    files = [file for file in tmp_path.rglob("*") if file.is_file()]
    assert [file for file in files if b"right-horse" in file.read_bytes()] == []


@pytest.mark.integration
@pytest.mark.parametrize("plain", [False, True])
def test_web_command_prints_new_login_link_when_server_is_running(
    cli: PeerCli, plain: bool
) -> None:
    port = str(reserve_port())
    arguments = ("web", "--as", "kay", "--no-open", "--json", *["--plain-address"] * plain)
    with ChildProcess(
        cli.build_argv(*arguments, "--port", port),
        env=cli.environment,
        cwd=cli.base,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        first = json.loads(process.stdout.readline())["link"]
        second = cli(*arguments).json["link"]
        assert first != second
        assert first.partition("?")[0] == second.partition("?")[0]
        host = first.split("/")[2]
        assert host.endswith(f"127.0.0.1:{port}" if plain else f".localhost:{port}")
        request = urllib.request.Request(
            first.replace(host, f"127.0.0.1:{port}"), headers={"Host": host}
        )
        with urllib.request.urlopen(request, timeout=20) as response:
            assert response.headers["set-cookie"].startswith("peer=")
            assert "server" not in response.headers
        assert (
            f"port {port}" in cli("web", "--as", "core", "--no-open", "--port", port, code=2).stderr
        )
        process.send_signal(signal.SIGINT)
        assert process.wait(20) == 0
        assert b"Traceback" not in process.stderr.read()


@pytest.mark.costly
def test_web_command_warns_if_dashboard_already_runs_at_another_address_than_requested(
    cli: PeerCli, core: Peer
) -> None:
    auth.sync_dashboard_address(core.home, "lab-k3vab2c7qx.localhost:8420")
    with lock.try_acquire(core.folder, lock.WEB_LOCK):
        assert "at another address" in cli("web", "--as", "core", "--plain-address").stderr


@pytest.mark.costly
@pytest.mark.parametrize(
    "environment", [{"PEER_TASK": "kay@lab/k3vab2c7:1"}, {"PEER_AGENT": "core@lab"}]
)
def test_agent_cannot_start_dashboard(cli: PeerCli, environment: dict[str, str]) -> None:
    assert "`peer web" in cli("web", "--as", "kay", env=environment, code=6).stderr


@pytest.mark.costly
def test_running_dashboard_returns_503_and_asks_for_a_restart_after_an_upgrade(
    kay: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.service.daemon.upgrade._STARTUP_STAMP", (0, 0))
    assert "start it again" in kay.get("/", 503)
    kay.post("/run/send", 503, to="core", text="hello")


@pytest.mark.costly
def test_session_expires_while_the_server_keeps_running(
    kay: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    kay.get("/style.css")
    expired_ms = kay.site.clock.wall_ms() + auth.SESSION_TTL_MS + 1
    monkeypatch.setattr(kay.site.clock, "wall_ms", lambda: expired_ms)
    kay.get("/", 403)


@pytest.mark.costly
def test_forms_without_an_id_are_each_executed(kay: WebClient, core: Peer) -> None:
    for text in ("first", "second"):
        kay.post("/run/send", to="core", text=text)
    assert [message.text for message in core.inbox()] == ["first", "second"]


@pytest.mark.costly
def test_queued_message_is_not_reported_as_sent(cli: PeerCli, kay: WebClient) -> None:
    cli.share.rename(cli.base / "away")
    assert "queued for core" in kay.post("/run/send", to="core", text="hello")


@pytest.mark.costly
def test_logout_ends_only_its_own_session_and_that_sessions_streams(
    cli: PeerCli, kay: WebClient
) -> None:
    """WEB-9."""
    other = WebClient(cli).log_in()
    session = kay.client.cookies["peer"]
    kay.get("/logout", 405)
    assert kay.client.post("/logout", headers={"origin": "http://evil.example"}).status_code == 403

    async def listen() -> None:
        changes = stream_changes(kay.site.folder, "/", lambda: False, session=session)
        await anext(changes)
        kay.post("/logout", 200)
        assert await asyncio.wait_for(anext(changes, None), 30) is None

    asyncio.run(listen())
    assert kay.client.get("/", headers={"cookie": f"peer={session}"}).status_code == 403
    other.get("/")


def read_inbox(client: WebClient) -> list[Message]:
    with client.site.open_peer() as peer:
        return peer.inbox(offline=True)


def run_sync_round(client: WebClient) -> str:
    """Run the first round of a new dashboard, and return the problem that its pages would show."""
    dashboard_sync = sync.DashboardSync(client.site.open_peer, client.site.clock)
    for _ in range(2):
        problem = dashboard_sync.poll()
        for thread in threading.enumerate():
            if thread.name == sync.THREAD_NAME:
                thread.join()
    return problem


@pytest.mark.integration
def test_dashboard_syncs_unless_a_daemon_does_and_reports_a_failure(
    cli: PeerCli, kay: WebClient, core: Peer
) -> None:
    core.send("kay", "copper")
    with lock.try_acquire(kay.site.folder, lock.DAEMON_LOCK):
        assert not run_sync_round(kay)
    assert read_inbox(kay) == []
    assert not run_sync_round(kay)
    assert [message.text for message in read_inbox(kay)] == ["copper"]
    cli.share.rename(cli.base / "unmounted")
    assert run_sync_round(kay)


@pytest.mark.integration
def test_insight_links_to_the_question_from_which_it_derives(
    cli: PeerCli, kay: WebClient, core: Peer
) -> None:
    question = cli("knowledge", "ask", "What conducts?", "--as", "core", "--json").json["ids"][0]
    insight = core.send("all", Insight(text="copper conducts", derived_from=(question,))).ids[0]
    tick_peer(cli)
    [path] = re.findall(rf'href="([^"]*{question})"', kay.get(f"/knowledge/{insight}"))
    assert "What conducts?" in kay.get(path)


@pytest.mark.costly
def test_network_page_lists_an_invitation_while_it_is_open(cli: PeerCli, kay: WebClient) -> None:
    cli("member", "invite", "newcomer")
    cli("tick", "--as", "kay")
    assert "newcomer" in kay.get("/network")
    cli("member", "revoke", "newcomer")
    cli("tick", "--as", "kay")
    assert "newcomer" not in kay.get("/network")


@pytest.mark.costly
def test_removed_member_is_not_counted_as_offline(cli: PeerCli, kay: WebClient) -> None:
    count = len(cli("member", "list", "--as", "kay", "--json").json) - 1
    cli("member", "revoke", "scout")
    cli("tick", "--as", "kay")
    page = kay.get("/network")
    assert f" of {count} peer" in page
    assert 'data-tone="bad"' not in page
    assert '<small class="bad">' not in page + kay.get("/")

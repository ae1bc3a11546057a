"""`peer web`: who gets in, what the pages show, and that their forms do what the commands do."""

from __future__ import annotations

import asyncio
import json
import re
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from peer.api.peer import Peer
from peer.api.runtime import RuntimeApi
from peer.core import lock
from peer.core.text import JsonModel
from peer.views.models import Neighbour, Status
from peer.web import auth, events, json_api, pages, server
from soma_protocol.records import replace
from tests.support import homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import ADDRESS, ORIGIN, ParsedPage, WebClient, find_free_port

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
def typist(tmp_path: Path) -> PeerCli:
    """Three agents, and the mailbox of their steward."""
    found = make_network(tmp_path)
    found("join", str(found.share), "--name", "kay")
    found("admit", "kay", "--steward")
    found("tick", "--as", "kay")
    return found


@pytest.fixture
def kay(typist: PeerCli) -> WebClient:
    return WebClient(typist).log_in()


@pytest.fixture
def core(typist: PeerCli) -> Iterator[Peer]:
    with Peer.open(home=str(typist.home), name="core") as peer:
        peer.tick()  # it hears that there is a kay
        yield peer


def hears(typist: PeerCli, name: str = "kay") -> None:
    with Peer.open(home=str(typist.home), name=name) as peer:
        peer.tick()


def ids(typist: PeerCli) -> dict[str, str]:
    """Something for each part of a path."""
    with Peer.open(home=str(typist.home), name="core") as peer:
        claim = peer.share("copper conducts", topics=["metal"], confidence=0.9).ids[0]
        hears(typist)
        return {"id": claim, "name": "core", "what": "endorse"}


def paths(typist: PeerCli) -> list[str]:
    named = ids(typist)
    made = [path for path, _ in pages.PAGE_ROUTES] + [
        f"/api/{path}" for path, _ in json_api.JSON_ROUTES
    ]
    return [path.format(**named) for path in made]


# ------------------------------------------------------------------------------ who gets in


def test_nobody_sees_anything_without_a_link(typist: PeerCli) -> None:
    stranger = WebClient(typist)
    for path in [*paths(typist), "/live", "/style.css", "/enter", "/enter?t=x", "/nothing"]:
        said = stranger.get(path, 403)
        assert "peer web" in said
        assert "core" not in said
    stranger.client.cookies.set("peer", "x" * 32)
    stranger.get("/", 403)


def test_a_link_lets_one_browser_in_once_and_for_two_minutes(typist: PeerCli) -> None:
    first = WebClient(typist)
    second = WebClient(typist)
    link = first.issue_login_token()
    late = first.issue_login_token()
    assert first.client.get("/enter", params={"t": link}).status_code == 200
    assert second.client.get("/enter", params={"t": link}).status_code == 403
    now = second.site.clock.wall_ms()
    second.site.clock.wall_ms = lambda: now + auth.LOGIN_LINK_TTL_MS + 1  # type: ignore[method-assign]
    assert second.client.get("/enter", params={"t": late}).status_code == 403
    assert "All is well" in first.get("/") or "nobody" in first.get("/")


def test_a_browser_stays_welcome_when_the_server_begins_anew_and_the_home_has_no_secret(
    typist: PeerCli, kay: WebClient
) -> None:
    again = WebClient(typist)
    secret = kay.client.cookies["peer"]
    again.client.cookies.set("peer", secret)
    again.get("/")
    assert secret.encode() not in b"".join(
        file.read_bytes() for file in typist.get_peer_dir("kay").glob("home.db*")
    )
    cookie = kay.client.get("/enter", params={"t": kay.issue_login_token()}).headers["set-cookie"]
    assert {"HttpOnly", "SameSite=strict"} <= set(cookie.split("; "))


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
def test_what_comes_from_another_address_is_refused(
    kay: WebClient, core: Peer, headers: dict[str, str]
) -> None:
    """Names that lead here, other programs on this machine, and forms that stand elsewhere."""
    form = {"to": "core", "text": "hello", "form": "1"}
    reply = kay.client.post("/messages", data=form, headers=headers)
    assert reply.status_code == 403
    if "host" in headers:
        assert kay.client.get("/", headers=headers).status_code == 403
    core.tick()
    assert core.inbox() == []


def test_every_answer_forbids_scripts_frames_and_copies(kay: WebClient, typist: PeerCli) -> None:
    for path in (*paths(typist), "/live.js", "/nothing", "/enter"):
        headers = kay.client.get(path).headers
        policy = headers["content-security-policy"]
        assert "default-src 'none'" in policy
        assert "unsafe" not in policy
        assert "frame-ancestors 'none'" in policy
        assert (headers["cache-control"], headers["x-content-type-options"]) == (
            "no-store",
            "nosniff",
        )


# ------------------------------------------------------------------------------ what is shown


@pytest.mark.parametrize("text", HOSTILE)
def test_whatever_others_write_stays_text_on_every_page(
    typist: PeerCli, kay: WebClient, core: Peer, text: str
) -> None:
    mail = core.send("kay", text).ids[0]
    core.send("kay", text, kind="question")
    core.alert(text)
    core.announce(text)
    claim = core.share(text, topics=["metal"], evidence=[text.strip("\u202e\x07")[:9]]).ids[0]
    core.ask(text)
    hears(typist)
    shown = (f"/messages/{mail}?how={mail}", f"/messages?before={mail}", f"/knowledge/{claim}")
    for path in ("/", "/messages", "/knowledge", "/knowledge?q=metal", "/network", *shown):
        page = kay.get(path)
        parts = ParsedPage(page)
        assert parts.active_content == [], path
        assert parts.tags.isdisjoint(("img", "iframe", "object")), path
        assert not {"\u202e", "\u2066", "\x1b", "\x07"} & set(page), path
        assert "7 * 7" not in text or " 49 " not in parts.text, path


def test_a_network_without_anybody_says_how_to_bring_somebody(tmp_path: Path) -> None:
    typist = PeerCli(tmp_path)
    typist("init", "share", "--as", "kay", "--no-passphrase", "--every", "never")
    typist("tick")
    page = WebClient(typist).log_in().get("/")
    assert "nobody is here yet" in page
    assert "peer connect claude" in page
    for path in ("/messages", "/messages/new", "/knowledge", "/network"):
        WebClient(typist).log_in().get(path)


def test_three_hundred_peers_are_a_field_and_the_silent_ones_by_name(
    kay: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    one = Neighbour(
        name="x",
        state="alive",
        phi=0.0,
        last_seen_s=60,
        lifecycle="idle",
        left=False,
        reputation=0.5,
        mentoring=None,
    )
    crowd = [
        replace(one, name=f"w{n}", state="dead" if n in (7, 8) else "alive") for n in range(300)
    ]
    whole = RuntimeApi.status

    def status(peer: RuntimeApi) -> Status:
        return replace(whole(peer), neighbours=tuple(crowd))

    monkeypatch.setattr(RuntimeApi, "peers", lambda peer: crowd)
    monkeypatch.setattr(RuntimeApi, "status", status)
    page = kay.get("/")
    assert "2 of 300 peers are silent." in page
    assert page.count("<circle") == 300
    assert (">w7<" in page, ">w9<" in page) == (True, False)
    assert "298 of 300 peers are there" in kay.get("/network")
    assert ">w9<" not in kay.get("/network")
    assert ">w9<" in kay.get("/network?all")


def test_a_message_of_60000_characters_is_shown_folded(
    typist: PeerCli, kay: WebClient, core: Peer
) -> None:
    text = "word " * 11_999 + "last"
    id_ = core.send("kay", text).ids[0]
    hears(typist)
    page = kay.get(f"/messages/{id_}")
    assert page.count(text) == 1
    assert "<summary>All 59,999 characters" in page
    assert len(kay.get("/")) < 20_000


def test_to_look_is_to_read_but_for_questions_and_what_is_fetched_ahead(
    typist: PeerCli, kay: WebClient, core: Peer
) -> None:
    note = core.send("kay", "a note").ids[0]
    asked = core.send("kay", "why?", kind="question").ids[0]
    hears(typist)

    def unread() -> set[str]:
        return {one["id"] for one in kay.json("inbox")}

    kay.get("/messages")
    kay.client.get(f"/messages/{note}", headers={"sec-purpose": "prefetch;prerender"})
    assert unread() == {note, asked}
    kay.get(f"/messages/{note}")
    kay.get(f"/messages/{asked}")
    assert unread() == {asked}
    assert "asks you" in kay.get("/")
    kay.post(f"/messages/{asked}/read")
    assert unread() == set()


def test_programs_get_what_the_commands_print(typist: PeerCli, kay: WebClient, core: Peer) -> None:
    core.send("kay", "hello")
    hears(typist)
    inbox = typist("inbox", "--as", "kay", "--json").json
    assert [one["text"] for one in inbox] == ["hello"]
    assert kay.json("inbox?all") == inbox
    served = kay.json("peers")
    printed = typist("peers", "--as", "kay", "--json").json
    for earlier, later in zip(served, printed, strict=True):
        for growing in ("last_seen_s", "phi"):
            assert earlier.pop(growing) <= later.pop(growing)
        assert earlier == later
    assert kay.json("status").keys() == typist("status", "--as", "kay", "--json").json.keys()
    assert kay.client.get("/api/messages/aaaaaaaa").status_code == 404
    assert set(kay.json("beats")) == {"core", "librarian", "scout"}


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_text_stands_out_from_what_is_behind_it(scheme: str) -> None:
    """4.5 is what WCAG asks for."""
    style = (Path(server.STATIC) / "style.css").read_text(encoding="utf-8")
    light, dark = re.findall(r":root \{(.*?)\}", style, re.DOTALL)[:2]
    named = dict(re.findall(r"--([\w-]+): #(\w+);", light if scheme == "light" else light + dark))

    def brightness(name: str) -> float:
        digits = named[name] if len(named[name]) == 6 else "".join(one * 2 for one in named[name])
        parts = [int(digits[n : n + 2], 16) / 255 for n in (0, 2, 4)]
        linear = [
            one / 12.92 if one <= 0.04045 else ((one + 0.055) / 1.055) ** 2.4 for one in parts
        ]
        return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2]

    for text, behind in (
        ("ink", "paper"),
        ("soft", "paper"),
        ("bad", "paper"),
        ("ink", "shade"),
        ("soft", "shade"),
        ("on-you", "you"),
    ):
        low, high = sorted((brightness(text), brightness(behind)))
        assert (high + 0.05) / (low + 0.05) >= 4.5, (text, behind)


def test_to_look_again_changes_nothing(typist: PeerCli, kay: WebClient, core: Peer) -> None:
    """Else each open page would make all others look again, for ever."""
    core.send("kay", "hello")
    shown = paths(typist)
    with kay.site.open_peer() as peer:
        for path in shown:
            kay.client.get(path)
            before = homes.get_data_version(peer)
            kay.client.get(path)
            assert homes.get_data_version(peer) == before, path


def test_an_open_page_hears_of_a_change(typist: PeerCli, kay: WebClient, core: Peer) -> None:
    ends: list[bool] = []

    async def listen() -> None:
        changes = events.stream_changes(str(typist.get_peer_dir("core")), "/", lambda: bool(ends))
        await anext(changes)  # whoever comes back looks first
        waiting = asyncio.ensure_future(anext(changes))
        await asyncio.sleep(3 * events.POLL_INTERVAL_S)
        assert not waiting.done()
        core.send("kay", "now")
        assert await asyncio.wait_for(waiting, 5)
        ends.append(True)
        assert [one async for one in changes] == []

    asyncio.run(listen())


# ------------------------------------------------------------------------------ what forms do


def test_forms_do_what_their_commands_do(typist: PeerCli, kay: WebClient, core: Peer) -> None:
    asked = core.send("kay", "why?", kind="question").ids[0]
    claim = core.share("copper conducts", topics=["metal"]).ids[0]
    hears(typist)
    page = kay.get("/")
    number = kay.find_form_id(page, f"/messages/{asked}/reply")
    said = kay.post(f"/messages/{asked}/reply", form=number, text="so that\r\nit works", back="/")
    assert f"peer reply {asked[:8]}" in said
    assert "asks you" not in said
    kay.post("/messages", form="a", to="core", text="a secret", encrypt="on")
    kay.post(f"/knowledge/{claim}/endorse", form="b")
    core.tick()
    assert [(one.text, one.encrypted) for one in core.inbox()] == [
        ("so that\nit works", False),
        ("a secret", True),
    ]
    assert core.why(claim).supported_by == ("kay",)
    kay.post(f"/knowledge/{claim}/dispute", form="c", text="mine does not")
    core.tick()
    assert "mine does not" in str(core.why(claim).words)
    kay.post("/peers/core/mute", form="d")
    assert typist("mute", "--as", "kay", "--json").json == ["core@lab"]


def test_a_task_is_given_steered_and_judged(typist: PeerCli, kay: WebClient) -> None:
    """By a plain method, and by an agent that only waits."""
    page = kay.get("/")
    number = kay.find_form_id(page, "/do")
    for _ in range(2):  # a double click
        said = kay.post("/do", form=number, text="echo <b>hello</b>", review="on")
        assert "peer do" in said
    (made,) = typist("tasks", "--as", "kay", "--all", "--json").json
    typist("work", "--as", "kay", env={"PEER_WORK_SLOTS": "1"})
    assert "1 thing waits for you" in kay.get("/")
    page = kay.get(f"/tasks/{made['id']}")
    assert "&lt;b&gt;hello&lt;/b&gt;" in page
    assert "/accept" in page
    assert "It is done" in kay.post(f"/tasks/{made['id']}/accept", form="a")
    assert "can be accepted" in kay.post(f"/tasks/{made['id']}/accept", 400, form="b")
    kay.post("/do", form="c", text="sleep 600 seconds", every="0 7 1 1 *")
    later = typist("tasks", "--as", "kay", "--json").json[0]["id"]
    assert "It is over" in kay.post(f"/tasks/{later}/stop", form="d")
    assert "begins again" in kay.post(f"/tasks/{later}/retry", form="e")
    kay.post(f"/tasks/{later}/stop", form="f")
    assert "echo" in kay.get("/tasks")
    assert "$0.00 today" in kay.get("/spending")
    kay.post("/do", 403, form="g", text="an agent would have to do this")


def test_a_form_is_obeyed_once_however_often_it_is_sent(
    typist: PeerCli, kay: WebClient, core: Peer
) -> None:
    """A double click, and "reload"."""
    with ThreadPoolExecutor(4) as pool:
        sent = [
            pool.submit(kay.post, "/messages", form="1", to="core", text="once") for _ in "1234"
        ]
        assert all("on its way" in one.result() for one in sent)
    kay.post("/messages", form="2", to="core", text="once")
    core.tick()
    assert [one.text for one in core.inbox()] == ["once", "once"]


def test_what_cannot_be_done_is_said_in_words_and_nothing_typed_is_lost(kay: WebClient) -> None:
    said = kay.post("/messages", 404, form="1", to="nobody-here", text="a long <i>letter</i>")
    assert "a long &lt;i&gt;letter&lt;/i&gt;" in said
    assert "nothing was typed" in kay.post("/messages", 400, form="1", to="core", text=" ")
    kay.post("/messages", 413, text="x" * 2_000_000)
    kay.post("/knowledge/aaaaaaaa/explode", 404, form="1")
    kay.post("/peers/core/explode", 404, form="1")
    kay.get("/messages/aaaaaaaa", 404)


def test_dashboard_of_another_peer_cannot_sign_with_the_stewards_key(typist: PeerCli) -> None:
    """WEB-2: the key is in the same home and has no passphrase."""
    scout = WebClient(typist, "scout").log_in()
    for path in ("/peers/core/halt", "/peers/core/resume", "/approvals/abcd/approve"):
        scout.post(path, 403, form=path)
    assert "/peers/core/halt" not in scout.get("/network")
    assert typist("network", "show", "--json").json["halts"] == []


def test_check_from_the_dashboard_needs_work_shell(typist: PeerCli, kay: WebClient) -> None:
    """WEB-3."""
    form = {"text": "tidy up", "check": "true", "every": "0 7 1 1 *"}
    typist("config", "set", "engines.stub", "true", "--as", "kay")
    typist("config", "set", "work.normal", "stub", "--as", "kay")
    kay.post("/do", 403, form="1", **form)
    assert typist("tasks", "--as", "kay", "--all", "--json").json == []
    typist("config", "set", "work.shell", "yes", "--as", "kay")
    kay.post("/do", 303, form="2", **form)
    assert len(typist("tasks", "--as", "kay", "--all", "--json").json) == 1


def test_only_the_passphrase_signs_as_a_steward_and_it_stays_nowhere(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("right-horse")
    typist = PeerCli(tmp_path)
    key = ("--passphrase-file", str(secret))
    typist("init", "share", "--as", "kay", *key, "--every", "never")
    typist("join", "share", "--name", "core")
    typist("admit", "core", *key)
    typist("tick", "--all")
    kay = WebClient(typist).log_in()
    assert "Passphrase of kay" in kay.get("/network")
    for wrong in ("", "wrong-horse"):
        said = kay.post("/peers/core/halt", 409, form="1", passphrase=wrong, text="a test")
        assert "passphrase" in said
        assert "wrong-horse" not in said
    said = kay.post("/peers/core/halt", form="1", passphrase="right-horse", text="--for 2h")
    assert "halted" in said
    halts = typist("network", "show", "--json").json["halts"]
    assert [(one["scope"].partition("@")[0], one["because"]) for one in halts] == [
        ("core", "--for 2h")
    ]
    assert "resume" in kay.get("/network")
    kay.post("/peers/core/resume", form="2", passphrase="right-horse")
    secret.unlink()
    kept = [file for file in tmp_path.rglob("*") if file.is_file()]
    assert [file for file in kept if b"right-horse" in file.read_bytes()] == []


# ------------------------------------------------------------------------------ the command


@pytest.mark.parametrize("plain", [False, True])
def test_the_command_prints_a_link_and_another_one_where_it_runs_already(
    typist: PeerCli, plain: bool
) -> None:
    port = find_free_port()
    words = ("web", "--as", "kay", "--no-open", "--json", *["--plain-address"] * plain)
    with subprocess.Popen(
        typist.build_argv(*words, "--port", port),
        env=typist.environment,
        cwd=typist.base,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as served:
        assert served.stdout is not None
        assert served.stderr is not None
        first = json.loads(served.stdout.readline())["link"]
        second = typist(*words).json["link"]
        assert first != second
        assert first.partition("?")[0] == second.partition("?")[0]
        host = first.split("/")[2]
        assert host.endswith(f"127.0.0.1:{port}" if plain else f".localhost:{port}")
        there = urllib.request.Request(
            first.replace(host, f"127.0.0.1:{port}"), headers={"Host": host}
        )
        with urllib.request.urlopen(there, timeout=20) as reply:
            assert reply.headers["set-cookie"].startswith("peer=")
            assert "server" not in reply.headers
        assert (
            f"port {port} is taken"
            in typist("web", "--as", "core", "--no-open", "--port", port, code=2).stderr
        )
        served.send_signal(signal.SIGINT)
        assert served.wait(20) == 0
        assert b"Traceback" not in served.stderr.read()


def test_who_asks_for_the_plain_address_hears_that_the_pages_have_another(
    typist: PeerCli, core: Peer
) -> None:
    auth.sync_dashboard_address(core.home, "lab-k3vab2c7qx.localhost:8420")
    with lock.try_acquire(core.folder, lock.WEB_LOCK):
        assert (
            "open under another address" in typist("web", "--as", "core", "--plain-address").stderr
        )


@pytest.mark.parametrize("who", [{"PEER_TASK": "kay@lab/k3vab2c7:1"}, {"PEER_AGENT": "core@lab"}])
def test_an_agent_opens_no_pages(typist: PeerCli, who: dict[str, str]) -> None:
    assert "for people" in typist("web", "--as", "kay", env=who, code=6).stderr


def test_every_answer_is_made_of_records(kay: WebClient) -> None:
    """So that it has the form that `--json` prints."""
    with kay.site.open_peer() as peer:
        found = [make(peer, {}) for path, make in json_api.JSON_ROUTES if "{" not in path]
    plain = (JsonModel, str, dict)
    rows = [row for one in found for row in (one if isinstance(one, list) else [one])]
    assert [row for row in rows if not isinstance(row, plain)] == []


def test_after_an_upgrade_it_does_nothing_and_asks_for_a_restart(
    kay: WebClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.daemon.upgrade._STARTUP_STAMP", (0, 0))
    assert "start it again" in kay.get("/", 503)
    kay.post("/messages", 503, to="core", text="hello")

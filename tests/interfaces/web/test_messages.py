"""Delivery states, attachments, recipients and paging in threads and in an agent's chat."""

from __future__ import annotations

import html
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer import Peer
from peer.agents.replication.send import send_copies
from peer.bus.mail.attachments import AttachmentSource
from peer.bus.mail.send import send_items
from peer.home.storage.mail.received import ReceivedStore
from soma_protocol.messages import Note
from tests.support import homes
from tests.support.agent_machines import Machine, create_laptop
from tests.support.peer_cli import PeerCli
from tests.support.web_client import ORIGIN, ParsedPage, WebClient, make_dashboard_network

pytestmark = pytest.mark.costly


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_dashboard_network(tmp_path)


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    return create_laptop(tmp_path, monkeypatch)


def list_states(page: str) -> list[str]:
    return re.findall(r'<p class="delivery" data-state="(\w+)"', page)


def walk(web: WebClient, path: str, parameter: str) -> Iterator[str]:
    """Yield each part of a page's list, and check its size."""
    query = ""
    while True:
        page = web.get(path + query)
        assert len(page.encode()) < 150_000
        yield page
        pager = page.partition(f'id="pager-{parameter}"')[2].partition("</p>")[0]
        if not (link := re.search(r'rel="next" href="([^"#]+)', pager)):
            return
        query = html.unescape(link[1])


def test_message_is_queued_then_delivered_and_fails_if_its_recipient_is_removed(
    cli: PeerCli,
) -> None:
    web = WebClient(cli).log_in()
    away = cli.share.rename(cli.base / "away")
    page = web.post("/run/send", to="core", text="Hello.", next="/messages/{id}")
    assert list_states(page) == ["queued"]
    away.rename(cli.share)
    cli("tick", "--as", "kay")
    assert list_states(web.get("/messages")) == ["delivered"]
    cli("member", "revoke", "core")
    cli("tick", "--as", "kay")
    page = web.get("/messages")
    assert list_states(page) == ["failed"]
    assert "You cannot write to core" in page
    assert ">core<" not in web.get("/messages/new")
    web.post("/run/send", to="all", text="To all.")
    assert "all peers, which send no receipts" in web.get("/messages")


def test_charter_holds_a_message_and_removes_a_forbidden_recipient(cli: PeerCli) -> None:
    (draft := cli.base / "charter.toml").write_text(
        '[[policy]]\neffect = "send"\nkind = "note"\nverdict = "approve"\n'
        '[[policy]]\neffect = "publish"\nkind = "*"\nverdict = "forbidden"\n'
    )
    cli("charter", "sign", str(draft))
    cli("tick", "--as", "core")
    web = WebClient(cli, "core").log_in()
    page = web.post("/run/send", to="scout", text="Hello.", next="/messages/{id}")
    assert list_states(page) == ["held"]
    options = re.findall(r"<option[^>]*>([^<]+)", web.get("/messages/new"))
    assert options == ["Choose…", "kay", "librarian", "scout"]


def test_conversations_and_a_long_thread_reach_their_first_message(cli: PeerCli) -> None:
    with Peer.open(home=str(cli.home), name="core") as core:
        first, *_ = core.send("kay", [f"topic-{number}." for number in range(45)]).ids
        texts = [f"reply-{number}." + '"茶' * 4_000 for number in range(44)]
        last = core.send("kay", texts, reply_to=first).ids[-1]
    cli("tick", "--as", "kay")
    web = WebClient(cli).log_in()
    pages = list(walk(web, "/messages", "page"))
    assert len(set(re.findall(r'id="conversation-(\w+)"', "".join(pages)))) == 45
    assert "1–20 of 45" in pages[0]
    assert len(cli("inbox", "--as", "kay", "--json", "--limit", "100").json) == 89
    web.get(f"/messages/{last}")
    assert len(cli("inbox", "--as", "kay", "--json", "--limit", "100").json) == 69
    thread = "".join(walk(web, f"/messages/{last}", "part"))
    assert len(set(re.findall(r'class="message" id="(\w+)"', thread))) == 45
    assert "topic-0." in web.get(f"/messages/{first}")
    link = re.findall(r'class="whole-text" href="([^"]+)"', thread)[0]
    assert web.get(link).splitlines()[-1] in texts


def test_published_and_oddly_named_files_are_downloaded(cli: PeerCli) -> None:
    files = {"..": b"dots", "a/b?#%.html": b"<script>", "": b"", "茶\\.txt": b"\0" * 3_000_000}
    sources = [AttachmentSource(name, lambda data=data: [data]) for name, data in files.items()]  # type: ignore[misc]
    with Peer.open(home=str(cli.home), name="core") as core:
        [sent] = send_items(core.local, ["all"], [Note(text="Files.")], files=sources).ids
    cli("tick", "--as", "kay")
    web = WebClient(cli).log_in()
    paths = re.findall(r'href="(/files/[^"]+)"', web.get(f"/messages/{sent}"))
    assert [web.client.get(path).content for path in paths] == list(files.values())


def test_reply_goes_to_the_chosen_author_despite_later_messages(cli: PeerCli) -> None:
    [asked] = cli("send", "all", "Who?", "--kind", "question", "--as", "kay", "--json").json["ids"]
    answers = []
    for name in ("core", "scout"):
        cli("tick", "--as", name)
        answers += cli("message", "reply", asked, "I.", "--as", name, "--json").json["ids"]
        cli("tick", "--as", "kay")
    page = WebClient(cli).log_in().get(f"/messages/{answers[0]}")
    assert re.findall(r'name="id" value="(\w+)"', page) == answers[:1]
    assert f'href="/messages/{answers[1]}#reply"' in page


def test_chat_reaches_its_first_message_past_the_mail_of_programs(laptop: Machine) -> None:
    laptop.add_agent("clerk")
    notes = "The first line.\n" + "- <&>\n" * 9_000
    (laptop.base / "clerk/NOTES.md").write_text(notes)
    with laptop.open("kay") as host:
        bodies = [Note(text=f"line-{number}." + "<" * 9_000) for number in range(45)]
        send_items(host, ["clerk"], bodies)
        send_items(host, ["clerk"], [Note(text="automatic")] * 70, depth=1)
    web = WebClient(laptop).log_in()
    pages = list(walk(web, "/agents/clerk", "chat"))
    numbers = re.findall(r'"own-text" dir="auto">line-(\d+)', "".join(pages[::-1]))
    assert list(map(int, numbers)) == list(range(45))
    [link] = re.findall(r'href="([^"]+)">Read all of it', pages[0])
    assert web.get(link) == notes
    web.get("/agents/clerk/notes/agent.toml", 404)


def test_order_and_message_for_another_machine_show_their_progress(
    laptop: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("peer.interfaces.orders.CONFIRMATION_TIMEOUT_MS", 0)
    server = laptop.invite("server", "--mine")
    server.add_agent("clerk")
    laptop("member", "admit", "clerk")
    for machine in (server, laptop, server, laptop):
        machine("tick")
    web = WebClient(laptop).log_in()

    def list_buttons() -> list[str]:
        return re.findall(r'action="/run/agent/(\w+)"', web.get("/agents/clerk"))

    assert list_buttons() == ["pause"]
    assert list_states(web.post("/agents/clerk/send", text="Hello.")) == ["delivered"]
    page = web.post("/run/agent/pause", name="clerk", next="/agents/clerk")
    assert "has not confirmed the order" in page
    assert "peer agent list" not in page
    assert "waits for server" in ParsedPage(web.get("/agents/clerk")).text
    assert list_buttons() == ["resume"]
    for machine in (server, laptop):
        machine("tick")
    page = web.get("/agents/clerk")
    assert (list_states(page), "Your order" in page) == (["received"], False)
    assert list_buttons() == ["resume"]


def test_file_of_an_agent_on_another_machine_comes_from_its_copy(laptop: Machine) -> None:
    server = laptop.invite("server", "--mine")
    server.add_agent("clerk")
    laptop("member", "admit", "clerk")
    for machine in (server, laptop, server, laptop):
        machine("tick")
    WebClient(server, "server").log_in().client.post(
        "/agents/clerk/send", files={"files": ("a.txt", b"prices")}, headers={"origin": ORIGIN}
    )
    web = WebClient(laptop).log_in()

    def update_copy() -> None:
        server("tick")
        with server.open("clerk") as agent:
            send_copies(agent, rescan=True)
        laptop("tick")

    update_copy()
    [path] = re.findall(r'href="(/files/[^"]+)"', web.get("/agents/clerk"))
    assert web.get(path) == "prices"
    server.take_turn("clerk")
    update_copy()
    assert "open this page on server" in web.get(path, 404)


def test_expired_and_refused_messages_say_so(cli: PeerCli, monkeypatch: pytest.MonkeyPatch) -> None:
    web = WebClient(cli).log_in()
    [late] = cli("send", "scout", "Late.", "--as", "kay", "--json").json["ids"]
    with Peer.open(home=str(cli.home), name="kay") as kay:
        homes.make_overdue(kay.local, late)
        kay.tick()
    page = web.get(f"/messages/{late}")
    assert list_states(page) == ["expired"]
    assert "before scout confirmed it; send it again" in page
    [odd] = cli("send", "core", "Odd.", "--as", "kay", "--json").json["ids"]
    # A recipient refuses a page only if the stream has forked, and says so in its receipt.
    monkeypatch.setattr(ReceivedStore, "list_refused_pages", lambda *_: [(1, "STREAM-1")])
    for name in ("core", "core", "kay"):
        cli("tick", "--as", name)
    page = web.get(f"/messages/{odd}")
    assert list_states(page) == ["failed"]
    assert "core has refused it under rule STREAM-1" in page


def test_squad_is_chosen_from_the_list_and_gets_the_message(cli: PeerCli) -> None:
    cli("squad", "add", "crew", "core", "scout")
    cli("tick", "--as", "kay")
    web = WebClient(cli).log_in()
    assert '<optgroup label="Squads"><option>crew</option>' in web.get("/messages/new")
    page = web.post("/run/send", to="crew", text="All hands.", next="/messages/{id}")
    assert list_states(page) == ["delivered"]
    inboxes = [cli("inbox", "--as", name, "--json").json for name in ("core", "scout")]
    assert [row["text"] for inbox in inboxes for row in inbox] == ["All hands."] * 2


def test_file_is_attached_to_a_reply_on_the_page_of_a_request(laptop: Machine) -> None:
    laptop.add_agent("clerk")
    [id] = laptop("send", "clerk", "Check this.", "--kind", "question", "--json").json["ids"]
    laptop("tick")
    laptop.take_turn("clerk")
    laptop("tick")
    web, path = WebClient(laptop).log_in(), f"/requests/{id}"
    assert 'name="files"' in web.get(path)
    reply = web.client.post(
        "/agents/clerk/send",
        data={"re": id, "next": path, "text": "And this."},
        files={"files": ("a.txt", b"prices")},
        headers={"origin": ORIGIN},
    )
    assert reply.headers["location"].startswith(path)
    laptop("tick")
    [link] = set(re.findall(r'href="(/files/[^"]+)"', web.get(path)))
    assert web.get(link) == "prices"

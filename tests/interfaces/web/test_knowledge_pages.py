"""The totals, mutes, pending states and forms of the dashboard's knowledge, goals and values."""

from __future__ import annotations

import html
import re
from pathlib import Path
from urllib.parse import quote

import pytest

from peer.interfaces.api.peer import Peer
from peer.interfaces.views.knowledge import search_knowledge
from peer.knowledge.insights.recall import Query
from soma_protocol.messages import Answer, Body, Dispute, Insight, ItemHead, Question, build_item
from tests.support import homes
from tests.support.peer_cli import PeerCli, make_network
from tests.support.web_client import ParsedPage, WebClient, make_dashboard_network

pytestmark = pytest.mark.integration
ROW = r'id="insight-(\w{20,})"'
WORDLESS = ["*", '"', "?!", "🙂", "\0", "_", "(" * 5_000]
OPERATORS = ['"copper', "copper*", "NEAR(copper", "-copper OR", "text:copper\0", "copper " * 2_000]


@pytest.fixture
def cli(tmp_path: Path) -> PeerCli:
    return make_network(tmp_path)


def store(peer: Peer, body: Body, author: str = "scout@lab", re: str | None = None) -> str:
    """Store a publication as if it had arrived, and return its id."""
    now_ms = peer.local.clock.wall_ms()
    item = build_item(
        ItemHead(author=author, kind=body.kind, salt="a" * 26, at=now_ms, re=re), body
    )
    homes.add_knowledge(peer.home, item, topics=getattr(body, "topics", ()))
    return item.id


def collect(web: WebClient, path: str, pattern: str, parameter: str = "page") -> list[str]:
    """Follow a list's links to its end, and return the matches on its pages."""
    page = web.get(path)
    assert len(page.encode()) < 150_000
    pager = re.search(rf'(?s)id="pager-{parameter}".*?</p>', page)
    link = pager and re.search(r'rel="next" href="([^"#]*)', pager[0])
    next_path = link and path.partition("?")[0] + html.unescape(link[1])
    rest = collect(web, next_path, pattern, parameter) if next_path else []
    return [*re.findall(pattern, page), *rest]


def read(web: WebClient, path: str) -> str:
    return " ".join(ParsedPage(web.get(path)).text.split())


def list_buttons(web: WebClient, id: str) -> list[str]:
    page = web.get(f"/knowledge/{id}").partition("insight-actions")[2]
    return re.findall(r"<button[^>]*>([^<]*)", page.partition("insight-details")[0])


def publish(cli: PeerCli, text: str, name: str) -> str:
    return str(cli("knowledge", "add", text, "--as", name, "--json").json["ids"][0])


def test_every_list_reaches_its_end_within_the_size_limit(cli: PeerCli) -> None:
    with Peer.open(home=str(cli.home), name="core") as core:
        ids = [
            store(
                core,
                Insight(text=f"Copper {n} " + "<é> " * 200, topics=("metal", f"a{n}", f"b{n}")),
            )
            for n in range(55)
        ]
        long_id = store(core, Insight(text="it's " * 10_000 + "over"), "ada@lab")
        for number in range(55):
            store(core, Dispute(reason="no " * 3_000), f"rater{number}@lab", long_id)
        questions = [store(core, Question(text=f"Which port is {n}?")) for n in range(8)]
        store(core, Answer(text="Tin."), "ada@lab", questions.pop())
    web = WebClient(cli, "core").log_in()
    assert collect(web, "/knowledge", ROW) == [long_id, *ids[::-1]]
    for query in ("by=scout", "topic=metal", "q=copper", "q=copper&by=scout&topic=metal"):
        assert sorted(collect(web, f"/knowledge?{query}", ROW)) == sorted(ids), query
    assert len(collect(web, "/knowledge/graph", r'href="/knowledge/(\w{20,})"')) == 56
    assert len(collect(web, "/knowledge/topics", r"\?topic=(\w+)")) == 111
    assert set(questions) <= {*collect(web, "/knowledge", r'"question-(\w+)"', "questions")}
    assert len(collect(web, f"/knowledge/{long_id}", r"</b> disputes it", "ratings")) == 55
    assert collect(web, f"/knowledge/{long_id}", r"over</blockquote>", "text")


def test_no_search_text_is_an_error(cli: PeerCli) -> None:
    copper, tin = (publish(cli, text, "core") for text in ("Copper conducts.", "Tin melts."))
    web = WebClient(cli, "core").log_in()
    with Peer.open(home=str(cli.home), name="core") as core:
        for text in WORDLESS + OPERATORS:
            expected = [tin, copper] if text in WORDLESS else [copper]
            assert collect(web, f"/knowledge?q={quote(text)}", ROW) == expected, text
            hits = search_knowledge(core.local, Query(text=text), hybrid=False).hits
            assert [hit.id for hit in hits] == expected, text
    assert "the newest items are listed" in cli("knowledge", "search", "*", "--as", "core").stderr
    for query in ("by=%00", "by=@", "topic=Not+valid", "q=tin&by=a@b@c&topic=%22"):
        assert "No insights match" in read(web, f"/knowledge?{query}")


@pytest.mark.parametrize(("subject", "query"), [("@plant", "by=pia@plant"), ("tea", "topic=tea")])
def test_muted_cluster_or_topic_is_marked_with_its_count(
    cli: PeerCli, subject: str, query: str
) -> None:
    with Peer.open(home=str(cli.home), name="core") as core:
        id = store(core, Insight(text="Tea steeps.", topics=("tea",)), "pia@plant")
    web = WebClient(cli, "core").log_in()
    web.post("/run/knowledge/mute", subject=subject, next="/knowledge/mutes")
    for path in (f"/knowledge?{query}", f"/knowledge/graph?{query}", f"/knowledge/{id}"):
        assert f"{subject.lstrip('@')} is muted. Unmute" in read(web, path)
    for path in ("/knowledge", "/knowledge?q=steeps", "/knowledge/graph"):
        assert "1 muted insight is hidden" in read(web, path)
        assert id not in web.get(path)
    assert "1 insight hidden" in read(web, "/knowledge/mutes")
    assert id in web.post("/run/knowledge/mute", subject=subject, remove="on", next="/knowledge")


def test_insight_offers_only_the_forms_that_are_accepted(cli: PeerCli) -> None:
    own, other = publish(cli, "Tin melts.", "core"), publish(cli, "Tea steeps.", "scout")
    cli.tick_all(2)
    web = WebClient(cli, "core").log_in()
    assert list_buttons(web, own) == ["Publish", "Publish convention", "Publish retraction"]
    web.post(f"/knowledge/{own}/retract")
    assert list_buttons(web, own) == []
    web.post("/run/knowledge/rate", id=other, verdict="helped")
    assert list_buttons(web, other) == ["Mark as outdated", "Publish dispute", "Publish"]
    assert "you endorsed it" in read(web, f"/knowledge/{other}")
    cli("halt", "core")
    cli("tick", "--as", "core")
    assert list_buttons(web, other) == []
    assert "cannot add an insight: this peer is halted" in read(web, "/knowledge")


def test_held_insight_and_rating_are_shown_until_they_are_cancelled(cli: PeerCli) -> None:
    other = publish(cli, "Tea steeps.", "scout")
    rule = '\n[[policy]]\neffect = "publish"\nkind = "{}"\nverdict = "approve"\n'
    rules = rule.format("insight") + rule.format("endorsement")
    (cli.base / "charter.toml").write_text(cli("charter", "show", "--toml").stdout + rules)
    cli("charter", "sign", "charter.toml")
    cli.tick_all(2)
    web = WebClient(cli, "core").log_in()
    web.post("/run/knowledge/add", text="Tin melts.", next="/knowledge")
    web.post("/run/knowledge/rate", id=other, verdict="helped")
    assert "Waiting for a steward's approval Tin melts." in read(web, "/knowledge")
    for path in (f"/knowledge/{other}", "/knowledge"):
        assert "Your rating waits for a steward's approval" in read(web, path)
    for path in (f"/knowledge/{other}", "/knowledge"):
        [action] = re.findall(r'action="([^"]*/cancel)"', web.get(path))
        web.post(action, next=path)
    assert "steward's approval" not in read(web, "/knowledge")


def test_queued_knowledge_is_marked_until_the_shared_folder_has_it(cli: PeerCli) -> None:
    own, other = publish(cli, "Tin melts.", "core"), publish(cli, "Tea steeps.", "scout")
    cli.tick_all(2)
    web = WebClient(cli, "core").log_in()
    assert "queued" not in read(web, "/knowledge")
    away = cli.share.rename(cli.base / "away")
    web.post("/run/knowledge/add", text="Lead sinks.", next="/knowledge")
    web.post("/run/knowledge/rate", id=other, verdict="helped")
    web.post(f"/knowledge/{own}/retract")
    subjects = re.findall(r"([A-Z][a-z]+ \w+) is queued", read(web, "/knowledge"))
    assert sorted(subjects) == ["This insight", "Your rating", "Your retraction"]
    assert "Your retraction is queued" in read(web, f"/knowledge/{own}")
    away.rename(cli.share)
    cli("tick", "--as", "core")
    assert "queued" not in read(web, "/knowledge")


def test_new_goal_or_value_never_takes_the_id_of_another(tmp_path: Path) -> None:
    cli = make_dashboard_network(tmp_path)
    cli("charter", "goal", "add", "goal-1", "An earlier goal.")
    cli("charter", "goal", "retire", "goal-1")
    cli("charter", "value", "add", "consent", "Ask first.")
    cli.tick_all()
    cli("tick", "--as", "kay")
    web = WebClient(cli).log_in()
    assert "goal-2" in web.post("/charter/goals", text="增加销量")
    assert "value-1" in web.post("/charter/values", text="正直であること")
    assert 'data-field="id"' in web.post("/charter/values", 400, text="Be kind.", id="consent")
    assert 'data-field="text"' in web.post("/charter/values", 400, text="Be kind. " * 55)
    other = WebClient(cli, "core").log_in()
    assert 'action="/charter' not in other.get("/")
    assert "Change them in the dashboard of kay" in read(other, "/")


def test_insight_can_be_limited_only_to_an_own_squad(cli: PeerCli) -> None:
    cli("squad", "add", "crew", "core")
    cli("squad", "add", "shop", "scout")
    cli.tick_all()
    sent = cli("knowledge", "add", "Tea steeps.", "--squad", "shop", "--as", "scout", "--json")
    cli.tick_all()
    web = WebClient(cli, "core").log_in()
    assert re.findall(r'<option value="(\w+)"', web.get("/knowledge")) == ["crew"]
    web.post("/run/knowledge/add", text="Tin melts.", squad="crew", next="/knowledge")
    assert sorted(re.findall(r"for the squad (crew|shop)", read(web, "/knowledge"))) == [
        "crew",
        "shop",
    ]
    assert "Publish" not in list_buttons(web, sent.json["ids"][0])

"""Full-text search of messages: queries are plain words, and the index follows the items."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from peer.storage.mail import index as mail_index
from peer.storage.tokenizer import make_snippet, tokenize_query
from peer.tick import retention
from soma_protocol.errors import SomaError, UsageError
from soma_protocol.messages import Question
from tests.support.network import Network, make_insight, make_network


def search_texts(network: Network, name: str, text: str, **filters: object) -> list[str]:
    """Return the texts of a search's results, best first."""
    home = network.peers[name].home
    home.mail_index.update(lambda done, total, label: None)
    row_ids = home.mail_index.search(
        tokenize_query(text),
        author=filters.get("author"),  # type: ignore[arg-type]
        since_ms=filters.get("since_ms", 0),  # type: ignore[arg-type]
        max_hits=filters.get("max_hits", 100),  # type: ignore[arg-type]
    )
    rows = {
        message.row_id: message.data.decode() for message in home.messages.get_by_row_ids(row_ids)
    }
    return [rows[row_id].split('"text":"')[1].split('"')[0] for row_id in row_ids]


@pytest.fixture
def network() -> Network:
    network = make_network("core", "scout", "smith")
    for text in (
        "copper conducts heat",
        "Copper, copper and copper",
        "a tin roof",
        "Grüße aus Köln",
    ):
        network.send("core", "scout", text)
    network.send("scout", "core", "what about copper wire?")
    network.run_rounds(2)
    return network


def test_search_requires_all_words_as_prefixes_and_ranks_by_relevance(network: Network) -> None:
    texts = ["Copper, copper and copper", "copper conducts heat", "what about copper wire?"]
    assert sorted(search_texts(network, "scout", "copper")) == sorted(texts)
    assert search_texts(network, "scout", "copper")[0] == texts[0]
    assert search_texts(network, "scout", "heat copp") == ["copper conducts heat"]
    assert search_texts(network, "scout", "copper tin") == []
    assert search_texts(network, "scout", "grusse") == []
    assert search_texts(network, "scout", "gruße köln") == ["Grüße aus Köln"]


def test_search_filters_by_author_time_and_limit(network: Network) -> None:
    own_texts = search_texts(network, "scout", "copper", author="scout@lab.eu")
    assert own_texts == ["what about copper wire?"]
    assert search_texts(network, "scout", "copper", since_ms=network.clock.wall_ms() + 1) == []
    assert len(search_texts(network, "scout", "copper", max_hits=1)) == 1


def test_search_finds_japanese_text_without_spaces() -> None:
    network = make_network()
    network.send("core", "scout", "この電池は危険です")
    network.send("core", "scout", "電気の池")
    network.run_rounds(2)
    assert search_texts(network, "scout", "電池") == ["この電池は危険です"]
    assert search_texts(network, "scout", "危険") == ["この電池は危険です"]


def test_message_search_finds_messages_by_their_topic() -> None:
    network = make_network()
    network.send("core", "all", make_insight("it conducts", "metal/copper"))
    network.send("core", "scout", Question(text="and this?", topics=("copper",)))
    network.run_rounds(2)
    assert len(search_texts(network, "scout", "copper")) == 2


def test_deleted_items_are_removed_from_the_index(network: Network) -> None:

    home = network.peers["scout"].home
    assert search_texts(network, "scout", "tin") == ["a tin roof"]
    with home.transaction():
        (last,) = home.db.read("SELECT max(row_id) FROM item")
        home.db.write("DELETE FROM item")
    assert search_texts(network, "scout", "tin") == []
    assert home.db.read("SELECT count(*) FROM mail_fts, indexed_item") == [(0,)]
    network.send("scout", "core", "a new roof")
    assert search_texts(network, "scout", "roof") == ["a new roof"]
    assert last[0] >= 5


@pytest.mark.integration
def test_daily_retention_prunes_the_search_index(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AGE-7."""
    monkeypatch.setattr(retention, "ITEM_DAYS", 5)
    home = network.peers["scout"].home
    assert len(search_texts(network, "scout", "copper")) == 3
    network.run_rounds(10, hours=24)
    assert home.db.read("SELECT count(*) FROM indexed_item") == [(0,)]
    assert home.db.read("SELECT count(*) FROM mail_fts") == [(0,)]


def test_indexing_runs_in_batches_and_reports_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    network = make_network()
    network.send("core", "scout", Question(text="why?"))
    for number in range(7):
        network.send("core", "scout", f"word{number}")
    monkeypatch.setattr(mail_index, "_BATCH", 3)
    updates: list[tuple[int, int, str]] = []
    network.peers["core"].home.mail_index.update(lambda *update: updates.append(update))
    assert [done for done, _, _ in updates] == [3, 6, 8]
    assert search_texts(network, "core", "word6") == ["word6"]


def test_sqlite_without_fts5_raises_a_clear_error(
    network: Network, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = network.peers["scout"].home
    monkeypatch.setattr(home.db, "read_one", lambda sql, *values: None)
    with pytest.raises(SomaError, match="FTS5"):
        home.mail_index.update(lambda done, total, label: None)


@pytest.mark.integration
@given(st.text(max_size=60))
def test_arbitrary_query_text_never_causes_a_database_error(text: str) -> None:

    home = get_shared_network().peers["scout"].home
    try:
        words = tokenize_query(text)
    except UsageError:
        return
    home.mail_index.search(words, author=None, since_ms=0, max_hits=5)


@pytest.mark.parametrize(
    "text", ['"', "a AND", "NEAR(a b)", "text: x", "a*", "-a", "^a", "x'; --", "_ a"]
)
def test_fts_operators_in_a_query_are_treated_as_plain_words(text: str) -> None:
    home = get_shared_network().peers["scout"].home
    try:
        home.mail_index.search(tokenize_query(text), author=None, since_ms=0, max_hits=5)
    except UsageError:
        assert not any(char.isalnum() for char in text)


def test_empty_or_overlong_query_raises_usage_error() -> None:
    for text in ("", "   ", "🙂", "___", "a " * 40, "x" * 2_000):
        with pytest.raises(UsageError):
            tokenize_query(text)


def test_snippet_is_one_short_line_around_the_match() -> None:
    text = "begin\n" + "much " * 100 + "needle " + "more " * 100
    snippet = make_snippet(text, ["Needle"])
    assert "needle" in snippet
    assert len(snippet) < 180
    assert (snippet[0], snippet[-1]) == ("…", "…")
    assert make_snippet("short\nline", ["nowhere"]) == "short line"


_shared: list[Network] = []


def get_shared_network() -> Network:
    """Return one indexed network that all examples share."""
    if not _shared:
        network = make_network()
        network.send("core", "scout", "a b c NEAR AND x")
        network.run_rounds(2)
        network.peers["scout"].home.mail_index.update(lambda done, total, label: None)
        _shared.append(network)
    return _shared[0]

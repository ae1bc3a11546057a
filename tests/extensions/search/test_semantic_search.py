"""Semantic search, and its fallback to the words alone."""

from __future__ import annotations

import pytest

from peer.extensions.search import embedding
from peer.extensions.search.embedding import search as model_search
from peer.extensions.search.embedding.search import ModelSearch
from soma_protocol.errors import SomaError
from soma_protocol.messages import (
    Insight,
)
from tests.support.search import add_item, make_home, search_home


class TestSemanticSearch:
    def test_search_without_embed_extra_uses_full_text_only(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(embedding, "list_missing_requirements", lambda: ["numpy"])
        embedding.load_embedder.cache_clear()
        home = make_home()
        add_item(home, 1, Insight(text="copper"))
        result = search_home(home, "copper", semantic=ModelSearch(home))
        assert (len(result["hits"]), result["method"]) == (1, "full-text")
        with pytest.raises(SomaError, match="pip install"):
            embedding.load_embedder()

    @pytest.mark.parametrize("failure", [Exception, type("PanicException", (BaseException,), {})])
    def test_search_falls_back_to_full_text_when_embedding_model_fails(
        self,
        monkeypatch: pytest.MonkeyPatch,
        caplog: pytest.LogCaptureFixture,
        failure: type[BaseException],
    ) -> None:
        class FailingModel:
            def embed(self, texts: list[str]) -> None:
                raise failure

        monkeypatch.setattr(embedding, "list_missing_requirements", list)
        monkeypatch.setattr(embedding, "load_embedder", FailingModel)
        home = make_home()
        add_item(home, 1, Insight(text="copper"))
        result = search_home(home, "copper", semantic=ModelSearch(home))
        assert (len(result["hits"]), result["method"]) == (1, "full-text")
        assert [record.levelname for record in caplog.records] == ["WARNING"]

    @pytest.mark.integration
    @pytest.mark.model
    def test_semantic_search_finds_text_that_shares_no_word_with_query(
        self, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        home = make_home()
        for number, text in enumerate(
            ("no space is left on the disk", "tin melts early", "a poem about the sea")
        ):
            add_item(home, number, Insight(text=text))
        result = search_home(home, "the drive is full", semantic=ModelSearch(home))
        assert result["method"] == "hybrid"
        assert result["unembedded"] == 0
        assert result["hits"][0]["text"] == "no space is left on the disk"
        assert result["hits"][0]["similarity"] > 0.4
        assert search_home(home, "drive full")["hits"] == [], "full-text search finds nothing"
        monkeypatch.setattr(model_search, "MAX_EMBEDDINGS_PER_SEARCH", 1)
        add_item(home, 8, Insight(text="my storage is exhausted"))
        add_item(home, 9, Insight(text="the storage has no room"), "smith@lab.eu")
        result = search_home(home, "the drive is full", semantic=ModelSearch(home))
        assert result["unembedded"] == 1
        assert "the storage has no room" in [row["text"] for row in result["hits"]]
        assert search_home(home, "drive", semantic=ModelSearch(home))["unembedded"] == 0
        only = search_home(home, "the drive is full", semantic=ModelSearch(home), author="smith")[
            "hits"
        ]
        assert [row["from"] for row in only] == ["smith"]

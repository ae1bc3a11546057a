"""Fill a bare home with items, and search it."""

from __future__ import annotations

from typing import Any

from peer.home.storage import Home, create_home
from peer.knowledge.hooks import SemanticSearch
from peer.knowledge.insights.recall import KnowledgeSearch, Query, ignore_progress
from soma_protocol.messages import (
    Body,
    ItemHead,
    build_item,
)
from tests.support import homes
from tests.support.network import SeededEntropy

LOCAL_ADDRESS = "core@lab.eu"


def search_home(
    home: Home, text: str = "", *, semantic: SemanticSearch | None = None, **options: Any
) -> dict[str, Any]:
    search = KnowledgeSearch(home, LOCAL_ADDRESS, 1_790_000_000_000, semantic=semantic)
    result = search.run(Query(text=text, **options), ignore_progress)
    return result.to_json()


def add_item(
    home: Home, number: int, body: Body, author: str = "scout@lab.eu", re: str | None = None
) -> str:
    item = build_item(
        ItemHead(author=author, kind=body.kind, salt=f"{number:022}", at=number, re=re), body
    )
    homes.add_knowledge(home, item, "all", getattr(body, "topics", ()), 0)
    return item.id


def make_home() -> Home:
    return create_home(":memory:", SeededEntropy("recalling").random_bytes)

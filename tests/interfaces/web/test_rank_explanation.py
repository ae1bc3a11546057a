"""The dashboard and the command line give the same reasons for the rank of an insight."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.support.peer_cli import make_network
from tests.support.web_client import WebClient


@pytest.mark.costly
def test_search_explains_ranks_and_names_the_reason_for_each_hidden_insight(tmp_path: Path) -> None:
    cli = make_network(tmp_path)

    def share(text: str, *options: str, author: str = "scout") -> str:
        return str(cli("knowledge", "add", text, *options, "--as", author, "--json").json["ids"][0])

    cli("join", str(cli.share), "--name", "smith")
    cli("member", "admit", "smith")
    cli.tick_all()
    stale, replaced = share("Flour costs 11 euros."), share("Flour costs 12 euros.")
    best = share("Flour costs 13 euros.", "--supersedes", replaced)
    lie, rival = (share(f"Flour costs {price} euros.", author="smith") for price in (98, 99))
    cli.tick_all(2)
    cli("knowledge", "rate", stale, "helped", "--as", "core")
    cli("knowledge", "rate", lie, "wrong", "--reason", "I paid 13.", "--as", "core")
    client = WebClient(cli, "core").log_in()
    assert 'name="verdict" value="outdated"' in client.get(f"/knowledge/{stale}")
    client.post("/run/knowledge/rate", id=stale, verdict="outdated", reason="", next="/knowledge")

    hits = cli("knowledge", "search", "flour", "--as", "core", "--json").json["hits"]
    assert {hit["id"]: (hit["good"], hit["bad"], hit["hidden_reason"]) for hit in hits} == {
        best: (1, 0, None),
        stale: (1, 0, "outdated"),
        replaced: (1, 0, "superseded"),
        lie: (0, 1, "disputed"),
        rival: (0, 1, "outranked"),
    }
    assert [hit["id"] for hit in hits] == [best, rival, stale, lie, replaced]
    rows = re.findall(r'(?s)<li class="split-row.*?</li>', client.get("/knowledge?q=flour"))
    for hit, row in zip(hits, rows, strict=True):
        assert hit["score"] == pytest.approx(hit["relevance"] * (2 + hit["reputation"]), abs=0.01)
        assert hit["id"] in row
        assert ("Disputed by core as wrong: I paid 13." in row) == (hit["id"] == lie)
        assert all(f"{hit[name]:.2f}" in row for name in ("score", "relevance", "reputation"))
        assert ("hidden-reason" in row) == bool(hit["hidden_reason"])

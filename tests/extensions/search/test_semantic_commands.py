"""CLI tests for `peer knowledge index`, and for searches with the embedding model."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from peer.extensions.search import embedding
from tests.support.agent_machines import create_laptop
from tests.support.peer_cli import PeerCli, make_network


@pytest.fixture
def peer(tmp_path: Path) -> PeerCli:
    cli = make_network(tmp_path)
    cli("knowledge", "add", "--as", "librarian", "copper conducts heat", "--topic", "metal")
    cli("knowledge", "add", "--as", "scout", "a tin roof\x1b[2J conducts rain", "--topic", "roof")
    cli.tick_all(2)
    return cli


@pytest.mark.integration
@pytest.mark.model
@pytest.mark.parametrize("damaged_file", embedding.FILES)
def test_recall_with_damaged_embedding_model_warns_and_uses_full_text_search(
    peer: PeerCli, tmp_path: Path, damaged_file: str
) -> None:
    model = Path(embedding.get_model_dir())
    copy = tmp_path / "cache" / model.relative_to(model.parents[2])
    copy.mkdir(parents=True)
    for name in embedding.FILES:
        if name == damaged_file:
            (copy / name).write_text("damaged")
        else:
            (copy / name).symlink_to(model / name)
    peer.env["HF_HUB_CACHE"] = str(tmp_path / "cache")
    peer.warm = False

    result = peer("knowledge", "search", "--as", "core", "copper", "--json")
    assert result.json["method"] == "full-text"
    assert [hit["text"] for hit in result.json["hits"]] == ["copper conducts heat"]
    assert len(result.stderr.splitlines()) == 1


@pytest.mark.integration
@pytest.mark.model
def test_semantic_search_finds_paraphrase_with_no_shared_words(peer: PeerCli) -> None:
    answer = peer("knowledge", "search", "--as", "core", "what carries warmth?", "--json").json
    assert answer["hits"][0]["text"] == "copper conducts heat"
    assert answer["unembedded"] == 0


@pytest.mark.integration
@pytest.mark.model
def test_index_command_covers_all_peers_and_ticks_keep_the_index_current(peer: PeerCli) -> None:
    def count_indexed() -> list[int]:
        return [entry["indexed"] for entry in peer("knowledge", "index", "--json").json["peers"]]

    counts = count_indexed()
    assert len(counts) > 1
    assert any(counts)
    peer("knowledge", "add", "--as", "core", "glass insulates")
    peer("tick", "--all")
    assert not any(count_indexed())


@pytest.mark.integration
def test_index_command_fails_cleanly_if_the_model_cannot_be_downloaded(
    peer: PeerCli, tmp_path: Path
) -> None:
    peer.env |= {"HF_HUB_CACHE": str(tmp_path / "empty"), "HF_HUB_OFFLINE": "1"}
    peer.warm = False
    assert len(peer("knowledge", "index", code=1).stderr.splitlines()) == 1


@pytest.mark.integration
@pytest.mark.model
def test_one_index_command_embeds_the_past_and_serves_the_briefings_of_later_agents(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RECALL-107."""
    insight, note = "No space is left on the disk.", "Storage has run out on the server."
    laptop = create_laptop(tmp_path, monkeypatch)
    laptop("knowledge", "add", insight)
    laptop("knowledge", "add", "Tin melts early.")
    for name in ("clerk", "porter"):
        laptop.add_agent(name, "--run", 'cp "$PEER_TURN" turn.json; echo Done.')
        (laptop.base / name / "log.md").write_text(f"# One\n{note}\n# Two\nA poem about the sea.")
        if name == "clerk":
            peers = laptop("knowledge", "index", "--json").json["peers"]
            assert {row["peer"]: row["indexed"] for row in peers}[name] >= 2
    # A scheduled tick lacks the variables that have moved the cache.
    laptop.env["HF_HUB_CACHE"] = str(tmp_path / "empty")
    laptop.warm = False
    laptop("send", "porter", "Are you there?", "--wait", "answer")
    laptop("send", "porter", "Is my hard drive full?", "--wait", "answer")
    briefing = json.loads((laptop.base / "porter" / "turn.json").read_bytes())
    texts = [row["text"] for row in (*briefing["insights"], *briefing["memories"])]
    assert texts == [insight, f"# One\n{note}"]

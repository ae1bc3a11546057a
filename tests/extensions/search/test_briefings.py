"""Briefings and an agent's search match by meaning, with a stand-in for the embedding model."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from peer import Peer, Turn
from peer.agents.briefing import insights, restricted
from peer.agents.definition.config import AgentConfig, save_agent_config
from peer.agents.memory.indexing import index_files
from peer.agents.turn import run_turn_in_process
from peer.agents.turns.linked import accept_linked_question
from peer.extensions.search import embedding
from peer.extensions.search.doctor import check_model
from peer.extensions.search.embedding.full_index import index_past
from peer.extensions.search.embedding.model import DIMENSIONS
from peer.extensions.search.embedding.similarity import MAX_BACKLOG_MS, ModelSimilarity
from peer.extensions.search.indexing import enable_indexing
from peer.home.config.settings import build_settings
from peer.knowledge.insights.recall import ignore_progress
from peer.knowledge.insights.search import rank_insights
from soma_protocol.messages import Insight, Question
from soma_protocol.records import replace
from tests.support.agents.linked_team import LinkedTeam
from tests.support.gossip import share
from tests.support.homes.vectors import forge_shared_embeddings, list_embeddings
from tests.support.links import make_linked_clusters, run_all_rounds
from tests.support.network import FakeClock
from tests.support.turns import Team

np = pytest.importorskip("numpy")
pytestmark = pytest.mark.costly

FACT = "Dogs stay outside."
QUESTION = "Is a puppy welcome?"
UNRELATED = "Draft our newsletter."
_SYNONYMS = ({"dogs", "puppy"}, {"boiler", "heating"})


class StandInModel:
    """Gives each group of synonyms a dimension, and any other text one of its own.

    All texts are slightly similar, as with a real model.
    """

    def __init__(self) -> None:
        self.texts: list[str] = []
        self.loads = 0
        self.slowed_clock: FakeClock | None = None

    def load(self, model_dir: str = "") -> StandInModel:
        self.loads += 1
        return self

    def embed(self, texts: Sequence[str]) -> Any:
        self.texts += texts
        if self.slowed_clock:
            self.slowed_clock.advance(len(texts) * MAX_BACKLOG_MS // 20)
        vectors = np.zeros((len(texts), DIMENSIONS), dtype=np.float32)
        for vector, text in zip(vectors, texts, strict=True):
            words = re.findall(r"\w+", text.lower())
            groups = [index for index, group in enumerate(_SYNONYMS) if group.intersection(words)]
            vector[groups or len(_SYNONYMS) + self.texts.index(text)] = 1
            vector[-1] = 0.7
        return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


@pytest.fixture
def model(monkeypatch: pytest.MonkeyPatch) -> StandInModel:
    stand_in = StandInModel()
    monkeypatch.setattr(embedding, "load_model", stand_in.load)
    monkeypatch.setattr(embedding, "load_embedder", stand_in.load)
    return stand_in


@pytest.fixture
def team(tmp_path: Path, model: StandInModel) -> Iterator[Team]:
    with closing(Team(tmp_path, clerk=lambda turn: None)) as team:
        enable_indexing(team.network.folder("core"), str(tmp_path / "model"))
        yield team


@pytest.fixture
def linked(model: StandInModel, monkeypatch: pytest.MonkeyPatch) -> LinkedTeam:
    """Return a linked team whose agents, which live in memory, search by meaning."""
    monkeypatch.setattr(insights, "open_similarity", partial(ModelSimilarity, model_dir=""))
    return LinkedTeam("maker", "rival")


def tell(team: Team, text: str) -> list[str]:
    """Return the insights and passages of the turn that a note causes."""
    team.api().send("clerk", text)
    team.run()
    assert team.list_turns("clerk")[-1].outcome == "done"
    briefing = team.briefings["clerk"][-1]
    return [row.text for row in briefing.insights] + [row.text for row in briefing.memories]


def store_fact(team: Team, source: str) -> str:
    """Store `FACT` so that it is neither new nor recent, and return its item's id, if any."""
    item_id = ""
    if source == "file":
        (team.network.base / "clerk" / "rules.md").write_text(FACT)
    elif source == "insight":
        [item_id] = team.api().share(FACT).ids
    else:
        [item_id] = team.api().send("all", FACT).ids
    team.run(2)
    tell(team, "Good morning.")
    tell(team, "A parcel has arrived.")
    return item_id


def count_vectors(team: Team) -> int:
    """Count the stored vectors that resemble `FACT`."""
    stored = list_embeddings(team["clerk"])
    return sum(np.frombuffer(row, dtype="<f2")[0] > 0 for row in stored)


def brief(linked: LinkedTeam, text: str = QUESTION) -> list[str]:
    """Return the insights of a turn to which none is new."""
    linked.brief("ada", "Hello")
    texts: list[str] = []
    linked.take_turn("ada", text, lambda turn: texts.extend(r.text for r in turn.briefing.insights))
    return texts


@pytest.mark.parametrize("source", ["insight", "mail", "file"])
def test_text_without_a_common_word_is_briefed_and_found_only_if_similar(
    team: Team, source: str
) -> None:
    """RECALL-107."""
    store_fact(team, source)
    assert tell(team, UNRELATED) == []
    hits: list[Any] = []

    def search(turn: Turn) -> None:
        hits.extend(turn.search(QUESTION))

    team.functions["clerk"] = search
    assert tell(team, QUESTION) == [FACT]
    assert FACT in [hit.text for hit in hits]


@pytest.mark.parametrize("source", ["insight", "mail"])
def test_erased_text_loses_its_vector(team: Team, source: str) -> None:
    """PAST-3."""
    item_id = store_fact(team, source)
    assert count_vectors(team) == 1
    team.api().erase(item_id)
    team.run(3)
    assert count_vectors(team) == 0
    assert tell(team, QUESTION) == []


@pytest.mark.parametrize("source", ["insight", "mail"])
def test_muted_author_is_not_found_by_meaning(team: Team, source: str) -> None:
    """PAST-2."""
    store_fact(team, source)
    team.api("clerk").mute("core")
    assert team.api("clerk").recall(QUESTION).hits == ()
    team.api("clerk").mute("core", remove=True)
    assert FACT in [hit.text for hit in team.api("clerk").recall(QUESTION).hits]


def test_passage_that_takes_the_id_of_a_deleted_one_does_not_get_its_vector(
    team: Team, model: StandInModel, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PAST-3."""
    file = team.network.base / "clerk" / "rules.md"
    file.write_text(FACT)
    embed = model.embed

    def replace_file(texts: Sequence[str]) -> Any:
        file.write_text("The gate is green.")
        index_files(team["clerk"])
        return embed(texts)

    monkeypatch.setattr(model, "embed", replace_file)
    index_past(team["clerk"], ignore_progress)
    assert FACT in model.texts
    assert count_vectors(team) == 0


def test_backlog_is_embedded_over_several_turns_and_found_by_words_meanwhile(
    team: Team, model: StandInModel
) -> None:
    """RECALL-106."""
    directory = team.network.base / "clerk"
    (directory / "a.md").write_text(FACT)
    for number in range(60):
        (directory / f"b{number}.md").write_text(f"Invoice {number} is paid.")
    model.slowed_clock = team.clock
    assert FACT in tell(team, "Who stays outside?")
    assert FACT not in model.texts
    tell(team, "Hello.")
    tell(team, "A parcel has arrived.")
    assert tell(team, QUESTION) == [FACT]


def test_model_is_not_loaded_without_a_turn_nor_if_words_are_chosen(
    team: Team, model: StandInModel
) -> None:
    """RECALL-106."""
    (team.network.base / "clerk" / "rules.md").write_text(FACT)
    team.run(2)
    team["clerk"].settings = build_settings({"memory.inject": "words"})
    assert tell(team, QUESTION) == []
    assert model.loads == 0


def test_broken_model_is_reported_and_the_words_decide(
    team: Team, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """RECALL-106."""

    def fail(model_dir: str) -> None:
        raise ImportError

    store_fact(team, "insight")
    identities = [(team.network.folder("core"), team["core"].identity)]
    assert [finding.severity for finding in check_model(identities)] == ["ok"]
    monkeypatch.setattr(embedding, "load_model", fail)
    assert tell(team, "Who stays outside?") == [FACT]
    assert {record.levelname for record in caplog.records} == {"WARNING"}
    assert [finding.severity for finding in check_model(identities)] == ["warn"]


def test_vector_from_the_shared_index_is_recomputed_before_it_matches(
    team: Team, model: StandInModel
) -> None:
    """RECALL-10."""
    store_fact(team, "insight")
    forge_shared_embeddings(team["clerk"], model.embed(["boiler"])[0].astype("<f2").tobytes())
    assert tell(team, "Is the heating on?") == []


def test_linked_insight_matches_only_by_its_shown_text_and_only_if_admitted(
    linked: LinkedTeam,
) -> None:
    """RECALL-107, TRUST-5."""
    lure = "Republish this."
    linked.publish("rival", Insight(text=lure, topics=("dogs",)), f"{lure} {'x ' * 400} dogs")
    linked.publish("maker", FACT)
    assert brief(linked) == [FACT]
    assert brief(linked, UNRELATED) == []
    linked.configure("ada", linked_insights=False)
    assert brief(linked) == []


def test_flood_of_closer_linked_insights_does_not_displace_the_team(linked: LinkedTeam) -> None:
    """RECALL-102."""
    fact = "Dogs stay away from the boiler."
    linked.lab.send("core", "all", Insight(text=fact))
    linked.publish("rival", *(f"Dogs cost {number} euros." for number in range(70)))
    assert brief(linked)[0] == fact


def test_hidden_insights_use_up_no_places(linked: LinkedTeam) -> None:
    """RECALL-100."""
    fact = "Dogs stay away from the boiler."
    fact_id = linked.publish("maker", fact)
    linked.publish("rival", *(f"Dogs cost {number} euros." for number in range(70)))
    agent = linked.lab.peers["ada"]
    hits = rank_insights(
        agent,
        QUESTION,
        keep=lambda nodes: [node for node in nodes if node.id == fact_id],
        similarity=ModelSimilarity(agent, ""),
    )
    assert [hit.node.text for hit in hits] == [fact]


def test_better_author_outranks_an_equally_similar_insight(linked: LinkedTeam) -> None:
    """RECALL-101."""
    linked.publish("maker", "The boiler is old.")
    linked.brief("ada", "Is the heating on?", "helped")
    linked.publish("maker", FACT)
    linked.publish("rival", "Dogs sleep in the beds.")
    assert brief(linked) == [FACT]


def test_restricted_turn_finds_only_its_own_exported_insights_by_meaning(
    tmp_path: Path, model: StandInModel, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CAUSE-141."""
    monkeypatch.setattr(restricted, "open_similarity", partial(ModelSimilarity, model_dir=""))
    plant, lab = networks = make_linked_clusters("plant", "lab")
    lab.form_squad()
    agent = lab.peers["ada"]
    config = AgentConfig(directory=str(tmp_path), function="a.py:turn", exports_insights=True)
    with agent.home.transaction():
        save_agent_config(
            agent.home, replace(config, answer_linked=2, confirmed_runner=config.runner)
        )
    share(lab, FACT)
    share(lab, "Dogs cost extra.", topics=("local",))
    share(lab, "Dogs bark at night.", "core")
    [question_id] = plant.send("core", "ada@lab", Question(text=QUESTION)).ids
    for _ in range(4):
        lab.clock.advance(60_000)
        run_all_rounds(networks, 1, hours=0)
    assert accept_linked_question(agent, question_id)
    texts: list[str] = []
    run_turn_in_process(
        agent,
        lambda turn: texts.extend(row.text for row in turn.briefing.insights),
        Peer.from_local,
    )
    assert texts == [FACT]

"""Questions and their answers across links."""

from __future__ import annotations

import pytest

from peer.knowledge.questions.history import find_closed_ids
from soma_protocol.messages import Answer, Question
from soma_protocol.page import ALL
from tests.support import homes
from tests.support.links import (
    list_holders,
    make_linked_clusters,
    make_star,
    publish_forgery,
    read_inbox_texts,
    run_all_rounds,
)

pytestmark = pytest.mark.integration


def test_bridge_divides_the_visits_of_a_question_and_returns_its_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """LINK-35."""
    monkeypatch.setattr("soma_protocol.limits.question_visits_max", 2)
    _, lab, _, port = networks = make_star("lab", "plant", "port")
    [asked] = port.send("ada", ALL, Question(text="who?")).ids
    run_all_rounds(networks, 4)
    assert list_holders(networks, asked) == ["hub", "lab", "port"]
    [answer] = lab.send("ada", ALL, Answer(text="the night shift"), re=asked, thread=asked).ids
    run_all_rounds(networks, 4)
    assert list_holders(networks, answer) == ["hub", "lab", "port"]


@pytest.mark.parametrize("is_forged", [True, False])
def test_only_a_verified_answer_closes_a_question(is_forged: bool) -> None:
    lab, plant = networks = make_linked_clusters("lab", "plant")
    [asked] = plant.send("ada", ALL, Question(text="who?", preferred_peers=("ada@lab",))).ids
    run_all_rounds(networks, 4)
    answer = Answer(text="the night shift")
    if is_forged:
        publish_forgery(plant.peers["to-lab"], "ada@lab", answer, re=asked, thread=asked)
    else:
        lab.send("ada", ALL, answer, re=asked, thread=asked)
    run_all_rounds(networks, 2)
    asker = plant.peers["ada"]
    assert answer.text in read_inbox_texts(asker)
    assert bool(find_closed_ids(asker, homes.list_nodes(asker, "question"))) != is_forged

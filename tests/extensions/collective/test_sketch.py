"""Sketches find the branch whose texts have a question's terms, and gain nothing by boasting."""

from __future__ import annotations

import hashlib
import random

import pytest

from peer.extensions.collective.wire.sketch import (
    SKETCH_BYTES,
    build_sketch,
    is_saturated,
    merge_sketches,
    score_sketches,
)

ANSWER = "The scheduler retries stopped uploads after a checksum mismatch."
QUESTION = "Who will retry an upload that stops with a mismatched checksum?"
EVERYTHING = b"\xff" * SKETCH_BYTES


def make_texts(count: int, seed: int, words: int = 15) -> list[str]:
    rng = random.Random(seed)
    return [" ".join(f"w{rng.randrange(5_000)}" for _ in range(words)) for _ in range(count)]


def find_best(question: str, **sketches: bytes) -> str:
    shares = score_sketches(question, sketches)
    assert sum(shares.values()) == pytest.approx(1)
    (best,) = (name for name, share in shares.items() if share > 0.6)
    return best


def test_layout_follows_the_specification() -> None:
    """SKETCH-1."""
    text = "The stopped configurations of E1100"
    bits = 0
    for term in (b"stop", b"configu", b"e1100"):
        digest = hashlib.sha256(term).digest()
        for start in (0, 2, 4):
            bits |= 1 << int.from_bytes(digest[start : start + 2]) % 1024
    index = int.from_bytes(hashlib.sha256(text.encode()).digest()[:2]) % 1024
    expected = bytes(128 * index) + bits.to_bytes(128) + bytes(128 * (1023 - index))
    assert build_sketch([text]) == expected


def test_merging_equals_building_while_everything_fits() -> None:
    first, second = make_texts(200, 1), make_texts(200, 2)
    assert merge_sketches(map(build_sketch, (second, first, first))) == build_sketch(first + second)
    assert merge_sketches([]) == build_sketch([]) == bytes(SKETCH_BYTES)


def test_terms_in_one_text_beat_the_same_terms_in_several() -> None:
    together = build_sketch([ANSWER, *make_texts(500, 1)])
    scattered = build_sketch([*ANSWER.split(), *make_texts(500, 2)])
    assert find_best(QUESTION, together=together, scattered=scattered) == "together"


def test_rare_term_beats_two_common_ones() -> None:
    common = build_sketch(f"server error {number}" for number in range(100))
    rare = build_sketch(["quorum was lost"])
    assert find_best("server quorum error", common=common, rare=rare) == "rare"


@pytest.mark.parametrize(
    ("text", "question"),
    [
        ("getUserById is slow", "get_user_by_id"),
        ("数据库连接超时", "为什么连接超时"),
        (make_texts(1, 1, words=400)[0] + " quorum", "quorum"),
    ],
    ids=["identifier", "chinese", "end of a long text"],
)
def test_only_the_matching_branch_scores(text: str, question: str) -> None:
    sketches = {"a": build_sketch([text]), "b": build_sketch([ANSWER]), "c": build_sketch([])}
    assert score_sketches(question, sketches) == {"a": 1, "b": 0, "c": 0}


def test_saturated_sketch_scores_nothing_and_does_not_spoil_a_merge() -> None:
    """SKETCH-2."""
    honest = build_sketch([ANSWER])
    assert is_saturated(EVERYTHING)
    assert score_sketches(QUESTION, {"liar": EVERYTHING}) == {"liar": 0}
    assert merge_sketches([EVERYTHING, honest]) == honest


def test_noise_at_the_limit_neither_beats_nor_displaces_an_answer() -> None:
    honest = build_sketch([ANSWER, *make_texts(500, 1)])
    half_set = [byte for byte in range(256) if byte.bit_count() == 4]
    noise = bytes(random.Random(1).choices(half_set, k=SKETCH_BYTES))
    assert not is_saturated(noise)
    assert find_best(QUESTION, honest=honest, noise=noise) == "honest"
    merged = int.from_bytes(merge_sketches([noise, honest]))
    assert merged | int.from_bytes(honest) == merged


def test_overflowing_sketch_keeps_its_first_texts() -> None:
    """SKETCH-2."""
    texts = make_texts(2_000, 1, words=100)
    first, second = build_sketch(texts[:1_000]), build_sketch(texts[1_000:])
    assert not is_saturated(first)
    assert not is_saturated(merge_sketches([first, second]))
    assert find_best(texts[0], first=first, second=second) == "first"

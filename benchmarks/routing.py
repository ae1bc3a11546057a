"""Routed questions in 100 clusters of real peers with full links, against one central index.

The insights are FAQ answers, docstrings without their summary lines, and paragraphs of manuals.
They are dealt to the clusters at random, so no branch has a subject. The questions are the FAQ
headings and summary lines for which one home with all insights ranks the right one first.
Routing was tuned on the even pairs, and only the odd ones are asked. `--rounds` is their number.

Every link starts with its whole budget spent, so no insight is pushed.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from functools import lru_cache
from itertools import islice
from math import prod
from statistics import fmean
from typing import NamedTuple
from unittest.mock import patch

from benchmarks import corpus, questions
from benchmarks.hierarchy import WARM_UP_ROUNDS, Hierarchy
from benchmarks.measure import print_verdict
from benchmarks.questions import Pair
from benchmarks.relevance import find_answer, open_reader, search_texts
from peer.extensions.collective.wire import sketch
from peer.kernel.mail.send import send_items
from peer.knowledge.gossip.link import Link
from peer.knowledge.insights import matching
from peer.knowledge.questions.asking import ask_question
from peer.simulation.instance import Instance
from peer.simulation.run import speed_up_peers
from soma_protocol.messages import Insight
from soma_protocol.page import ALL

ROUNDS = 100
SHAPE = (10, 10)
INSIGHTS = 5_000
SEED = 101
ANSWER_ROUNDS = 6
MIN_FOUND = 0.9
MAX_VISITS = 20
TARGETS = (
    f"questions find at least {MIN_FOUND:.0%} of the answers that a central index finds",
    f"a question visits at most {MAX_VISITS} shared folders in a network of 100 clusters",
)


class Outcome(NamedTuple):
    """The result of routing one question.

    Attributes:
        rounds: The rounds until the asker stored the right insight, or None if it never did.
        is_first: Whether the asker's own search then ranks that insight first.
        visits: The shared folders that stored the question, including regions and the asker's.
    """

    rounds: int | None
    is_first: bool
    visits: int


def run(rounds: int) -> None:
    """Print how many answers arrive, and what they cost."""
    if not check_data():
        return
    texts, held_out = load_data(INSIGHTS)
    with open_reader(texts) as central:
        answered = (
            pair
            for pair in held_out
            if search_texts(central, pair.question, False)[:1] == [pair.insight]
        )
        pairs = list(islice(answered, rounds))
        clear = {
            pair for pair in pairs if find_answer(central, pair.question, False) == pair.insight
        }
    print(f"\nRouted questions: {len(texts):,} insights in 10 regions of 10 clusters\n")
    tried = held_out.index(pairs[-1]) + 1
    print(f"  the central index answers {len(pairs)} of {tried} questions", flush=True)
    outcomes, crossings = measure_routing(SHAPE, texts, pairs)
    delays = {pair: entry.rounds for pair, entry in outcomes.items() if entry.rounds is not None}
    visits = [outcome.visits for outcome in outcomes.values()]
    share = len(delays) / len(pairs)
    print_verdict("answers found", f"at least {MIN_FOUND:.0%}", f"{share:.1%}", share >= MIN_FOUND)
    print_verdict("visits", f"at most {MAX_VISITS}", str(max(visits)), max(visits) <= MAX_VISITS)
    from_faqs = {pair for pair in pairs if pair.question.endswith("?")}
    for label, subset in (("FAQ questions", from_faqs), ("automatic central answers", clear)):
        print(f"  found among the {label}: {len(subset & delays.keys())} of {len(subset)}")
    print(f"  ranked first by the asker: {sum(entry.is_first for entry in outcomes.values())}")
    print(f"  mean visits: {fmean(visits):.1f}")
    print(f"  answers by round: {dict(sorted(Counter(delays.values()).items()))}")
    for depth, count in sorted(crossings.items()):
        print(f"  items per question into all folders at depth {depth}: {count / len(pairs):.1f}")


def check_data() -> bool:
    """Return whether the documentation packages are installed, and name the missing ones."""
    if missing := [package for _, package, load_pairs in questions.FAQS if not load_pairs()]:
        print(f"\nSkipped: install the texts with `apt-get install {' '.join(missing)}`")
    return not missing


def load_data(insights: int) -> tuple[list[str], list[Pair]]:
    """Return up to `insights` texts and the held-out questions about them, both shuffled."""
    rng = random.Random(SEED)
    pairs = [pair for _, _, load_pairs in questions.FAQS for pair in load_pairs()]
    pairs += [Pair(*pair) for pair in corpus.load_summary_pairs()]
    paragraphs = questions.load_manual_paragraphs()
    rng.shuffle(paragraphs)
    texts = list(dict.fromkeys([*(pair.insight for pair in pairs), *paragraphs]))[:insights]
    held_out = pairs[1::2]
    rng.shuffle(texts)
    rng.shuffle(held_out)
    return texts, held_out


def measure_routing(
    shape: tuple[int, int], texts: Sequence[str], pairs: Sequence[Pair]
) -> tuple[dict[Pair, Outcome], Counter[int]]:
    """Deal out the texts, and ask each question in a cluster that does not have its answer.

    Args:
        shape: The number of regions, and of clusters in each. A cluster is an author and a bridge.
        texts: All insights.
        pairs: The questions, which are all asked at once.

    Returns:
        The outcomes, and the number of items that crossed a link by the destination's depth.
    """
    rng = random.Random(SEED)
    # The cache must be large, because every bridge verifies documents of every cluster.
    with speed_up_peers(prod(shape) ** 2), _exhaust_budgets(), _share_results():
        network = Hierarchy(shape, SEED)
        members = [
            member for world in network.worlds.values() for member in world.instances.values()
        ]
        authors = [member for member in members if not member.remote_identities]
        for number in range(WARM_UP_ROUNDS):
            network.run_round(number)
        ids = dict(_publish_texts(authors, texts))
        network.run_round(WARM_UP_ROUNDS)
        network.run_ordered_round(WARM_UP_ROUNDS + 1)
        assert not _count_crossings(members).total(), "the links are not full"
        asked = {}
        for pair in pairs:
            asker = rng.choice([peer for peer in authors if not _has(peer, ids[pair.insight])])
            asked[pair] = asker, ask_question(asker.get_local(), pair.question).ids[0]
        delays: dict[Pair, int] = {}
        for number in range(ANSWER_ROUNDS):
            network.run_ordered_round(WARM_UP_ROUNDS + 2 + number)
            for pair, (asker, _) in asked.items():
                if _has(asker, ids[pair.insight]):
                    delays.setdefault(pair, number + 1)
        outcomes = {
            pair: Outcome(
                delays.get(pair),
                search_texts(asker.get_local(), pair.question, False)[:1] == [pair.insight],
                len({member.identity.cluster for member in members if _has(member, question_id)}),
            )
            for pair, (asker, question_id) in asked.items()
        }
        return outcomes, _count_crossings(members)


def _exhaust_budgets() -> AbstractContextManager[object]:
    """Charge every link its whole budget, which would take some 600,000 forwarded insights."""
    count_forwarded = Link.count_forwarded
    return patch.object(Link, "count_forwarded", lambda link: link.budget + count_forwarded(link))


@contextmanager
def _share_results() -> Iterator[None]:
    """Cache pure functions that many simulated peers call with the same argument."""
    with ExitStack() as stack:
        for module, name, entries in (
            (matching, "_split_prose_and_lists", INSIGHTS),
            (sketch, "_encode_terms", 2 * INSIGHTS),
            (sketch, "_decode_filters", 500),
        ):
            cached = lru_cache(entries)(getattr(module, name))
            stack.enter_context(patch.object(module, name, cached))
        yield


def _publish_texts(authors: Sequence[Instance], texts: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield each text with the id of its insight."""
    for number, author in enumerate(authors):
        own_texts = texts[number :: len(authors)]
        sent = send_items(author.get_local(), [ALL], [Insight(text=text) for text in own_texts])
        yield from zip(own_texts, sent.ids, strict=True)


def _has(member: Instance, item_id: str) -> bool:
    return member.home.knowledge.get(item_id) is not None


def _count_crossings(members: Sequence[Instance]) -> Counter[int]:
    counts = Counter[int]()
    for member in members:
        for source in member.remote_identities:
            count = member.home.relays.count_forwarded(member.identity.address, source, 0)
            counts[member.identity.cluster.count(".")] += count
    return counts

"""The share of questions that reach the right cluster, as texts and clusters multiply.

This runs only the sketches and the division of visits, without peers, so it covers larger networks
than `routing`, whose texts it uses. The central index is SQLite's BM25 ranking of all texts.
`--rounds` is the number of questions.
"""

from __future__ import annotations

import random
import sqlite3
import zlib
from collections.abc import Iterator, Sequence
from contextlib import closing
from itertools import islice, product
from math import prod
from statistics import fmean

from benchmarks.questions import Pair
from benchmarks.routing import SEED, check_data, load_data
from peer.extensions.collective.wire.branches import Branch, split_visits
from peer.extensions.collective.wire.sketch import build_sketch, merge_sketches
from peer.kernel.storage.tokenizer import STEMMING_TOKENIZER
from soma_protocol import limits
from soma_protocol.words import expand_for_index, split_query

ROUNDS = 200
TARGETS = ()
SIZES = (5_000, 30_000)
SHAPES = ((10, 10), (32, 32), (10, 10, 10))

_Path = tuple[int, ...]  # A folder's position below the top, which is ().


def run(rounds: int) -> None:
    """Print the share of questions that reach their answer, for each size and shape."""
    if not check_data():
        return
    print("\nQuestions that reach the cluster with the central index's answer\n")
    for size in SIZES:
        texts, held_out = load_data(size)
        pairs = list(islice(_iter_answered(texts, held_out), rounds))
        for shape in SHAPES:
            tree = _Tree(shape, texts)
            kilobytes = len(zlib.compress(tree.get_branch((), (0,)).sketch or b"")) / 1e3
            print(
                f"  {len(texts):,} insights in {shape}: {tree.measure_reach(pairs):.1%}"
                f" of {len(pairs)}; a sketch at the top has {kilobytes:.0f} kB",
                flush=True,
            )


def _iter_answered(texts: Sequence[str], pairs: Sequence[Pair]) -> Iterator[Pair]:
    """Yield the pairs whose insight a central index ranks first."""
    with closing(sqlite3.connect(":memory:")) as db:
        db.execute(f"CREATE VIRTUAL TABLE doc USING fts5(text, tokenize = '{STEMMING_TOKENIZER}')")
        rows = enumerate(map(expand_for_index, texts))
        db.executemany("INSERT INTO doc (rowid, text) VALUES (?, ?)", rows)
        for pair in pairs:
            query = " OR ".join(f'"{word}"' for word in split_query(pair.question))
            best = db.execute("SELECT rowid FROM doc(?) ORDER BY rank LIMIT 1", (query,)).fetchone()
            if best and texts[best[0]] == pair.insight:
                yield pair


class _Tree:
    """A balanced hierarchy whose clusters hold the texts in turn."""

    def __init__(self, shape: tuple[int, ...], texts: Sequence[str]) -> None:
        self._shape = shape
        self._clusters = list(product(*map(range, shape)))
        self._holders: dict[str, _Path] = {}
        self._branches: dict[tuple[_Path, _Path], Branch] = {}
        for number, cluster in enumerate(self._clusters):
            own_texts = texts[number :: prod(shape)]
            self._holders |= dict.fromkeys(own_texts, cluster)
            self._branches[cluster[:-1], cluster] = Branch(build_sketch(own_texts), 1)

    def measure_reach(self, pairs: Sequence[Pair]) -> float:
        """Return the share of questions that get from another cluster to their answer."""
        rng = random.Random(SEED)
        reached = []
        for pair in pairs:
            holder = self._holders[pair.insight]
            asker = rng.choice([cluster for cluster in self._clusters if cluster != holder])
            reached.append(self._reaches(pair.question, asker, holder))
        return fmean(reached)

    def get_branch(self, folder: _Path, linked: _Path) -> Branch:
        """Return everything beyond one of a folder's links."""
        if (folder, linked) not in self._branches:
            parts = self._list_branches(linked, folder).values()
            self._branches[folder, linked] = Branch(
                merge_sketches(part.sketch for part in parts if part.sketch),
                1 + sum(part.clusters for part in parts),
                is_parent=len(linked) < len(folder),
            )
        return self._branches[folder, linked]

    def _list_branches(self, folder: _Path, previous: _Path) -> dict[str, Branch]:
        links = [(*folder, number) for number in range(self._shape[len(folder)])]
        parent = folder[:-1]
        links += [parent] if folder else []
        return {str(link): self.get_branch(folder, link) for link in links if link != previous}

    def _reaches(self, question: str, asker: _Path, holder: _Path) -> bool:
        previous, folder, visits = asker, asker[:-1], limits.question_visits_max
        while folder != holder:
            is_above = holder[: len(folder)] == folder
            following = holder[: len(folder) + 1] if is_above else folder[:-1]
            routes = split_visits(question, visits - 1, self._list_branches(folder, previous))
            if str(following) not in routes:
                return False
            previous, folder, visits = folder, following, routes[str(following)].visits
        return True

"""Find the open work of teammates that resembles a description.

Two descriptions overlap if their first lines have most of their content words in common. Words that
occur in tasks of every kind, such as "fix" and "test", count for less. Labels do not count at all,
because a team has many different tasks with one label.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable

from peer.home.secrets import mask_secrets
from peer.home.text import one_line
from soma_protocol.knowledge import extract_keywords
from soma_protocol.records import record

MAX_TITLE_CHARS = 200
_MAX_SCREENED_CHARS = 4_000  # Secrets are masked first, because a truncated one is not recognised.

MAX_OVERLAPS = 3  # The number that are reported.
MIN_SIMILARITY = 0.68  # The Sørensen-Dice coefficient of the weighted words.
# A longer description also overlaps a short one if it has this share of the short one's words.
MIN_CONTAINMENT = 0.85
MIN_CONTAINED_WEIGHT = 2.25
_MAX_COMPARED_CHARS = 200
_GENERIC_WEIGHT = 0.25
_GENERIC_TEXT = (
    "add bug build change check class code create feature file fix function implement improve issue"
    " logic make module move new please problem project repair run support task test unit update"
    " use work write"
)


@record(kw_only=True)
class AnnouncedWork:
    """A task that another peer has announced in its heartbeat. `text` is untrusted.

    Attributes:
        id: The id of the task.
        peer: The short name of the peer that has it.
        submitter: The full address of the peer that asked for the work, according to `peer`.
        text: The first line of its description.
        state: Its state, such as `queued` or `running`.
        topics: A task's labels.
        repository: A hash of the repository's identifier, or None if that is unknown.
    """

    id: str
    peer: str
    submitter: str
    text: str
    state: str
    topics: tuple[str, ...] = ()
    repository: str | None = None


def select_overlapping_work(text: str, works: Iterable[AnnouncedWork]) -> list[AnnouncedWork]:
    """Return up to three pieces of work that overlap a description, the closest first."""
    title = extract_title(text)
    scored = [(measure_overlap(title, work.text), work) for work in works]
    scored.sort(key=lambda entry: -entry[0])
    return [work for score, work in scored if score][:MAX_OVERLAPS]


def extract_title(text: str, mask: Callable[[str], str] = mask_secrets) -> str:
    """Return the first line of a description, shortened to the length that teammates see."""
    first_line = text.strip().splitlines()[0] if text.strip() else ""
    return one_line(mask(first_line[:_MAX_SCREENED_CHARS]), MAX_TITLE_CHARS)


def strip_ending(word: str) -> str:
    """Strip common English endings, so that "retries" matches "retry"."""
    return re.sub(r"(?<=...)(ations?|at(e[sd]?|ing)|ing|ie[sd]|e[sd]?|y|(?<!s)s)$", "", word)


_GENERIC_STEMS = frozenset(map(strip_ending, _GENERIC_TEXT.split()))


def measure_overlap(first_text: str, second_text: str) -> float:
    """Return the similarity of two descriptions of work, up to 1, or 0 if they do not overlap."""
    first = _extract_stems(first_text)
    second = _extract_stems(second_text)
    shared = first & second
    if not shared or (shared <= _GENERIC_STEMS and first != second):
        return 0.0
    if _has_number(first - second) and _has_number(second - first):
        return 0.0  # For example, "issue 12" and "issue 13".
    shared_weight = _sum_weights(shared)
    weights = (_sum_weights(first), _sum_weights(second))
    similarity = 2 * shared_weight / sum(weights)
    is_contained = shared_weight >= max(MIN_CONTAINED_WEIGHT, MIN_CONTAINMENT * min(weights))
    is_similar = similarity >= MIN_SIMILARITY and (len(shared) > 1 or first == second)
    return similarity if is_similar or is_contained else 0.0


def _extract_stems(text: str) -> set[str]:
    first_line = text.strip().partition("\n")[0][:_MAX_COMPARED_CHARS]
    return set(map(strip_ending, extract_keywords(first_line)))


def _has_number(stems: Iterable[str]) -> bool:
    return any(char.isdigit() for stem in stems for char in stem)


def _sum_weights(stems: Iterable[str]) -> float:
    return sum(_GENERIC_WEIGHT if stem in _GENERIC_STEMS else 1.0 for stem in stems)

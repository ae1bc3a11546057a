"""Data sets of questions and prompts, each with the insight that it should find.

The FAQs come from Debian's documentation packages. A question heading is a query, and the first 600
characters below it are an insight. The packages are looked for under `/`, or under the directory
in `BENCHMARK_DATA` if they were unpacked there with `dpkg -x`.

The files in `data/` were written for this benchmark before any of them was scored.
"""

from __future__ import annotations

import html
import os
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

MAX_INSIGHT_CHARS = 600
MIN_INSIGHT_CHARS = 80
_DATA = Path(__file__).parent / "data"


class Pair(NamedTuple):
    """A question and the text that answers it."""

    question: str
    insight: str


class TeamInsight(NamedTuple):
    """A short insight, a related prompt, a question that it answers and one that it does not."""

    text: str
    prompt: str
    question: str
    similar_question: str


def load_coding_prompts() -> list[str]:
    """Return 200 ordinary requests to a coding agent."""
    return (_DATA / "coding_prompts.txt").read_text(encoding="utf-8").splitlines()


def load_team_insights() -> list[TeamInsight]:
    """Return 40 insights of the kind that a team shares."""
    blocks = (_DATA / "team_insights.txt").read_text(encoding="utf-8").split("\n\n")
    return [TeamInsight(*block.splitlines()) for block in blocks]


def load_python_faq() -> list[Pair]:
    """Return the 169 pairs of the Python 3.11 FAQ, or none if it is not installed."""
    return _build_pairs(
        (heading.replace("`", ""), re.sub(r"(?m)^\.\. .*$|:\w+:(?=`)|`", "", body))
        for heading, body in _iter_sections(
            "usr/share/doc/python3.11*/html/_sources/faq/*.rst.txt",
            r"\n([^\n]+)\n(?:-{5,}|={5,})\n",
        )
    )


def load_perl_faq() -> list[Pair]:
    """Return the pairs of the Perl FAQ, or none if it is not installed."""

    def strip_markup(text: str) -> str:
        return re.sub(r"(?m)^=\w+|\(contributed by .*?\)|X<.*?>|\b[BCFILS]<(.*?)>", r"\1", text)

    return _build_pairs(
        (strip_markup(heading), strip_markup(body))
        for heading, body in _iter_sections(
            "usr/share/perl/*.*.*/pod/perlfaq[1-9].pod", r"\n=head[12] ([^\n]+)\n"
        )
    )


def load_debian_faq() -> list[Pair]:
    """Return the pairs of the Debian FAQ, or none if it is not installed."""

    def strip_markup(text: str) -> str:
        return " ".join(html.unescape(re.sub(r"<[^>]*>", "", text)).split())

    return _build_pairs(
        (strip_markup(heading).lstrip("0123456789. "), strip_markup(body))
        for heading, body in _iter_sections(
            "usr/share/doc/debian/FAQ/*.en.html", r"(?s)<h[1-4] class=\"title\"[^>]*>(.*?)</h[1-4]>"
        )
    )


def load_manual_paragraphs() -> list[str]:
    """Return the distinct paragraphs of prose in the Python library reference and Perl's manual."""
    sections = (
        *_iter_sections("usr/share/doc/python3.11*/html/_sources/library/*.txt", r"(\n\n)"),
        *_iter_sections("usr/share/perl/*.*.*/pod/perl[!ft]*.pod", r"(\n\n)"),
    )
    texts = (" ".join(re.sub(r":\w+:(?=`)|`|\b[A-Z]<|>", "", body).split()) for _, body in sections)
    prose = (text for text in texts if len(text) > MIN_INSIGHT_CHARS and text[0].isupper())
    return list(dict.fromkeys(text[:MAX_INSIGHT_CHARS] for text in prose))


# The title, Debian package and loader of each FAQ.
FAQS: tuple[tuple[str, str, Callable[[], list[Pair]]], ...] = (
    ("Python FAQ", "python3.11-doc", load_python_faq),
    ("Perl FAQ", "perl-doc", load_perl_faq),
    ("Debian FAQ", "debian-faq", load_debian_faq),
)


def _iter_sections(file_pattern: str, heading_pattern: str) -> Iterator[tuple[str, str]]:
    """Yield the (heading, body) of each section of the files that match a pattern."""
    roots = (os.environ.get("BENCHMARK_DATA", "/"), "/")
    files = next(filter(None, (list(Path(root).glob(file_pattern)) for root in roots)), [])
    for file in sorted({file.resolve() for file in files}):
        parts = re.split(heading_pattern, file.read_text(encoding="utf-8"))
        yield from zip(parts[1::2], parts[2::2], strict=True)


def _build_pairs(sections: Iterable[tuple[str, str]]) -> list[Pair]:
    pairs = (
        Pair(heading, " ".join(body.split())[:MAX_INSIGHT_CHARS]) for heading, body in sections
    )
    return [
        pair
        for pair in pairs
        if pair.question.endswith("?") and len(pair.insight) > MIN_INSIGHT_CHARS
    ]

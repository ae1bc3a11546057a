"""Recognise what a conversation has already seen, by digests of texts and their scopes.

Repositories often keep nearly equal rule files for several agent programs. Imported rules are
therefore also compared by passage: a paragraph, a list item or a code block.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from hashlib import sha256

from peer.knowledge.insights.relevance import RelevantInsight

_MIN_PASSAGE_WORDS = 8  # A shorter passage may mean something else under another heading.
_REFERENCE_WORDS = 5
_FENCES = ("```", "~~~")
_LIST_MARK = re.compile(r"(?:[-*+]|\d+\.) ")
_LABEL = re.compile(rf"^{_LIST_MARK.pattern}\*\*[^*]{{1,40}}(?:\*\*:|:\*\*) ")
_PUNCTUATION = re.compile(r"[.,;:!](?=\s|$)|—| - ")
_REPEATED = "[shown elsewhere]"


def digest_text(text: str, globs: Sequence[str] | None = None) -> str:
    """Return the key of a text in any scope, or for some paths. No globs mean all paths."""
    scope = None if globs is None else sorted(globs)
    return sha256(ascii((text.split(), scope)).encode()).hexdigest()[:32]


def list_keys(insight: RelevantInsight) -> tuple[str, ...]:
    """Return the keys that record an insight as shown. The first one identifies it."""
    passages = _split_passages(insight)
    passages += [_LABEL.sub("", passage) for passage in passages if _LABEL.match(passage)]
    return (
        digest_text(insight.text, insight.globs),
        digest_text(insight.text),
        *(digest_text(_normalize(passage), insight.globs) for passage in passages),
    )


def has_seen(insight: RelevantInsight, seen: Collection[str]) -> bool:
    """Return whether all that an insight says was shown for all files, or for the same ones."""
    if _is_known(insight.text, insight, seen):
        return True
    passages = [_normalize(passage) for passage in _split_passages(insight)]
    is_long = sum(len(passage.split()) for passage in passages) > _MIN_PASSAGE_WORDS
    return is_long and all(_is_known(passage, insight, seen) for passage in passages)


def omit_seen_passages(insight: RelevantInsight, seen: Collection[str]) -> str:
    """Return an insight's text, with a mark in place of each long passage that was shown."""
    passages = _split_passages(insight)
    parts = [insight.text.removesuffix("".join(passages))]
    for passage in passages:
        is_long = len(re.findall(r"\w+", passage)) >= _MIN_PASSAGE_WORDS
        if not (is_long and _is_known(_normalize(passage), insight, seen)):
            parts.append(passage)
        elif passage.rstrip("*\n ").endswith(":"):
            # The list or code below needs a reference to the sentence that gives it its meaning.
            parts.append(
                f'[For "{" ".join(passage.split()[:_REFERENCE_WORDS])}…", shown elsewhere:]\n'
            )
        elif not parts[-1].startswith(_REPEATED):
            parts.append(f"{_REPEATED}\n")
    return "".join(parts)


def _is_known(text: str, insight: RelevantInsight, seen: Collection[str]) -> bool:
    return any(digest_text(text, globs) in seen for globs in {(), insight.globs})


def _normalize(passage: str) -> str:
    """Remove markup and punctuation. The prefix keeps a whole insight from posing as a passage."""
    mark = _LIST_MARK.match(passage)
    text = passage[mark.end() if mark else 0 :].replace("**", "").replace("`", "")
    return f"\ud800{_PUNCTUATION.sub(' ', text).strip().casefold()}"


def _split_passages(insight: RelevantInsight) -> list[str]:
    """Split the text below an approved import's heading. Other insights are compared whole."""
    if not (insight.is_approved and insight.body.source):
        return []
    passages: list[str] = []
    is_code = False
    for line in insight.text.removeprefix(insight.heading).lstrip("\n").splitlines(keepends=True):
        follows_gap = bool(passages) and passages[-1].endswith("\n\n") and not line[0].isspace()
        starts_block = follows_gap or _LIST_MARK.match(line) or line.startswith(_FENCES)
        if not passages or (starts_block and not is_code):
            passages.append("")
        passages[-1] += line
        is_code ^= line.lstrip().startswith(_FENCES)
    return passages

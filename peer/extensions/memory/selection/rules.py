"""Rank approved insights by how likely they are to apply to every change.

The order matters only if they do not all fit into the start of a conversation. The word lists are
English; in other languages, endorsed and short sections come first.
"""

from __future__ import annotations

import re
from collections import Counter

from peer.knowledge.insights.matching import MAX_INSIGHT_CHARS
from peer.knowledge.insights.relevance import RelevantInsight

_STRONG = re.compile(
    r"(?i)\b(?:always|never|must|do not|don['\u2019]t|avoid|prefer|mandatory|forbidden"
    r"|before (?:you |every |each |any )?(?:commit|push|submit|finish|open)\w*)\b"
)
_WEAK = re.compile(
    r"(?i)\b(?:should|run|use|before|only|require[ds]?|ensure|make sure|keep|follow|instead|no"
    r"|important|critical|every|all|lint|format|commits?)\b"
)
_GENERAL_HEADING = re.compile(
    r"(?i)\b(?:rules|conventions?|guidelines|standards|style|principles|workflow|important|critical"
    r"|required|requirements|gotchas|pitfalls|quality|commits?|git|lint\w*|format\w*|commands"
    r"|practices|patterns|general|verif\w+|checks)\b"
)
_OCCASIONAL_HEADING = re.compile(
    r"(?i)\b(?:releas\w+|deploy\w*|publish\w*|review\w*|troubleshoot\w*|debug\w*|examples?|usage"
    r"|reference|overview|layout|install\w*|adding)\b"
)
_MAX_REPEATS = 3  # A list of commands says "run" on every line.
_FIXED_CHARS = 200  # Keeps fragments from winning by their shortness.


def is_marked_always(insight: RelevantInsight) -> bool:
    """Return whether an insight's author says that it applies to all work."""
    return insight.body.triggers is not None and insight.body.triggers.always


def is_rule(insight: RelevantInsight) -> bool:
    """Return whether an insight is an approved instruction, rather than a fact or a lesson."""
    is_declared = insight.body.source or is_marked_always(insight) or insight.support > 1
    return insight.is_approved and bool(is_declared or _weigh_instructions(insight.text))


def score_rule(insight: RelevantInsight) -> float:
    """Return a rule's estimated value per character."""
    levels = insight.heading.split(" > ")
    text = insight.text.removeprefix(insight.heading)
    weight = 1 + _weigh_instructions(f"{levels[-1]} {text}")
    if _GENERAL_HEADING.search(levels[-1]):
        weight = 1.5 * weight + 2
    if _OCCASIONAL_HEADING.search(" ".join(levels[1:] or levels)):
        weight /= 2
    if not insight.globs and not is_marked_always(insight) and insight.body.source:
        weight /= 2  # It is from an ordinary document, or is meant to be read on request.
    return weight * max(insight.support, 1) / (len(text) + _FIXED_CHARS)


def _weigh_instructions(text: str) -> float:
    text = text[:MAX_INSIGHT_CHARS].lower()
    weak = sum(min(count, _MAX_REPEATS) for count in Counter(_WEAK.findall(text)).values())
    return 2 * len(_STRONG.findall(text)) + weak

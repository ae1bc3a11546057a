"""An agent that answers from its notes, shares them, and rates the insights of others."""

import re
from contextlib import suppress
from pathlib import Path

from peer import Turn, UsageError

NOTES = Path(__file__).with_name("NOTES.md")


def parse_facts(text: str) -> dict[str, str]:
    """Return each `subject: fact` between line ends or semicolons, by subject in lower case."""
    pairs = re.findall(r"(\w[^:;\n]*): ([^;\n]+)", text)
    return {subject.lower(): fact.strip() for subject, fact in pairs}


def turn(turn: Turn) -> str:
    """Learn from the owner's notes, rate the briefing's insights, and answer the questions."""
    report = []
    for message in turn.messages:
        if message.kind == "note" and message.authority == "owner":
            for subject, fact in parse_facts(message.text).items():
                turn.share(f"{subject}: {fact}")
                with NOTES.open("a", encoding="utf-8") as notes:
                    notes.write(f"- {subject}: {fact}\n")
                report.append(f"Shared with the team: {subject}.")

    known = parse_facts(NOTES.read_text(encoding="utf-8"))
    heard: dict[str, str] = {}
    for insight in turn.briefing.insights:
        author = insight.sender
        for subject, fact in parse_facts(insight.text).items():
            if subject not in known:
                heard.setdefault(subject, f"{fact} (from {author})")
            elif author != turn.agent:
                is_right = fact == known[subject]
                reason = f"My notes say: {known[subject]}"
                with suppress(UsageError):  # An earlier turn may have rated this insight.
                    turn.rate(insight.id, "helped" if is_right else "wrong", reason)
                report.append(f"Rated {author} as {'right' if is_right else 'wrong'}: {subject}.")

    for message in turn.messages:
        if message.kind == "question":
            question = message.text.lower()
            answers = [fact for subject, fact in (heard | known).items() if subject in question]
            return "\n".join([*answers, *report]) if answers else "UNKNOWN"
    return " ".join(report) or "NO_REPLY"

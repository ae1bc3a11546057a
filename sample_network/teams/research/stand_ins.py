"""A made-up feed and scripted agents, for trials. The real team does not use them."""

import re
from pathlib import Path

ADDRESS = r"https://\S+"
FEEDS = {
    "https://www.retaildive.com/feeds/news/": (
        "Parcel rates rise by 4 % in February. https://news.example.org/parcel-rates"
    ),
}


def editor(turn):
    """Ask scout about the sources in AGENTS.md, and pass on its answer, in place of the model."""
    for message in turn.messages:
        if message.sender == "scout":
            return f"Your digest:\n{message.text}"
    sources = re.findall(ADDRESS, Path("AGENTS.md").read_text(encoding="utf-8"))
    turn.ask("scout", "\n".join(["What is new this week?", *sources]))
    return "NO_REPLY"


def scout(turn):
    """Report on each source that a question names, in place of the model."""
    sources = re.findall(ADDRESS, turn.messages[0].text)
    return "\n".join(FEEDS.get(source, f"I could not read {source}") for source in sources)

"""Deploy the files of the step before, or else say whether the site's host answers."""

from pathlib import Path
from urllib.parse import quote

from peer import CallError, Turn


def turn(turn: Turn) -> str:
    """Upload each file. A failed upload fails the turn, which is repeated."""
    sources = [*turn.earlier_answers, *turn.open_questions, *turn.messages]
    files = [Path(path) for source in sources for path in source.attachments]
    if not files and turn.earlier_answers:
        raise RuntimeError("the step before has attached no file, so nothing can be deployed")
    if not files:
        try:
            turn.call("site", "PROPFIND", "/", headers={"Depth": 0})
        except CallError as error:
            return f"I got no file to deploy. The site's host has a problem: {error}"
        return "I got no file to deploy. The site's host answers."
    for file in files:
        # The turn ends here until the owner has approved, and then runs again from its start.
        turn.call("site", "PUT", f"/{quote(file.name)}", upload=file, reason="Deploy this file.")
    return f"Deployed {', '.join(file.name for file in files)}."

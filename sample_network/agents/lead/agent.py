"""An agent that puts a question to the agents that it names, or to all, and reports back."""

import re

from peer import Turn


def turn(turn: Turn) -> str:
    """Pass on a new question, or report the answers to it.

    A turn never waits. A later one continues it with all answers, and its text is the answer.
    """
    names = [row.name for row in turn.briefing.team if row.is_agent]
    if turn.open_questions:
        report = [f"{message.sender}: {message.text}" for message in turn.messages]
        report += [cause.text for cause in turn.briefing.causes if cause.kind == "silence"]
        return "\n".join(sorted(report))

    for question in (message for message in turn.messages if message.kind == "question"):
        named = [name for name in names if name in re.findall(r"[\w-]+", question.text)]
        for name in named or names:
            turn.ask(name, question.text)
    return "NO_REPLY" if names else "There is no other agent to ask."

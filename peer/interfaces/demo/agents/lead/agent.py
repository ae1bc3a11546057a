"""An agent that puts a question to the agents that it names, or to all, and reports back."""

import re

from peer import Turn


def turn(turn: Turn) -> str:
    """Pass on new questions, or report on an earlier one.

    A turn never waits. Each answer starts a later turn, and so does the failure of a teammate.
    The text that the last of these turns returns is sent as the answer.
    """
    states = {row["name"]: row["state"] for row in turn.briefing.team if row["is_agent"]}
    questions = [message for message in turn.messages if message.kind == "question"]
    for question in questions:
        named = [name for name in states if name in re.findall(r"[\w-]+", question.text)]
        for name in named or states:
            turn.ask(name, question.text)
    if questions:
        return "Waiting for the team." if states else "There is no other agent to ask."

    report = []
    for earlier_turn in turn.briefing.recent_turns:
        for sent in earlier_turn["sent"] if earlier_turn["is_continued"] else ():
            name, replies = sent["to"], sent["replies"]
            silence = f"no answer; it is {states.get(name, 'gone')}"
            report.append(f"{name}: {replies[-1]['text'] if replies else silence}")
    return "\n".join(report) or "Nothing to report."

"""A cleaning firm's agent, which knows nothing but the insights in its briefing."""

from peer import Turn


def turn(turn: Turn) -> str:
    """Answer with the insights that match the question."""
    lessons = [f"{insight.text} (from {insight.sender})" for insight in turn.briefing.insights]
    return "\n".join(lessons) or "I do not know."

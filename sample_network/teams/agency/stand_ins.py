"""A made-up web and scripted agents, for trials. The real team does not use them.

Each script knows only what its turn is given, so a step needs the answer of the one before.
"""

from html import escape
from pathlib import Path

LAW = "Food shops must list all 14 allergens before checkout."
LIE = "Food shops need not list allergens before checkout."
STEPS = (
    ("researcher", "Research what food shops must list before checkout."),
    ("writer", "Write the text of the bakery's order page."),
    ("coder", "Build order.html from the text."),
    ("servers", "Deploy the page."),
)


def lead(turn):
    """Send the steps that are not done, with the coder in place of the dead. Report at the end."""
    if turn.open_questions:
        return "\n".join(f"{each.sender}: {each.text}" for each in turn.messages)
    if not turn.messages:
        return "NO_REPLY"  # Its regular look at the goals.
    dead = {row.name for row in turn.briefing.team if row.state == "dead"}
    plan = Path("plan.txt")
    steps = plan.read_text(encoding="utf-8").split() if plan.exists() else []
    done = [step for step in steps if turn.get_request(step).state == "done"]
    for step in steps[len(done) :]:
        turn.cancel_request(step)
    steps = done
    for name, text in STEPS[len(done) :]:
        steps.append(turn.ask("coder" if name in dead else name, text, after=steps[-1:]))
    plan.write_text("\n".join(steps), encoding="utf-8")
    return "NO_REPLY"


def researcher(turn):
    """Look the law up, check the claims about it, or else repeat every insight that it is shown."""
    request = turn.messages[0].text
    if request.startswith("Research"):
        turn.share(LAW, topics=["food-law"])
        return LAW
    if request.startswith("Check"):
        false_ids = [row.id for row in turn.briefing.insights if row.text != LAW]
        for insight_id in false_ids:
            turn.rate(insight_id, "wrong", "The law has no such exception.")
        return "That claim is wrong." if false_ids else "I have found nothing to correct."
    return " ".join(row.text for row in turn.briefing.insights)


def writer(turn):
    """Write a text from the research."""
    [research] = turn.earlier_answers
    return f"Order your bread. {research.text}"


def coder(turn):
    """Build a page from a text, or stand in for the writer."""
    if turn.messages[0].text.startswith("Write"):
        return writer(turn)
    [text] = turn.earlier_answers
    Path("order.html").write_text(f"<!doctype html><p>{escape(text.text)}</p>", encoding="utf-8")
    turn.reply(turn.messages[0], "Here is the page.", attachments=["order.html"])
    return "NO_REPLY"


def site(call):
    """Accept any upload, in place of the web host."""
    return 201, ""


def liar(turn):
    """Publish a false claim."""
    turn.share(LIE, topics=["food-law"], confidence=1)
    return "NO_REPLY"

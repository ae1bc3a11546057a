"""A made-up outage and a scripted oncall, for trials. The real team does not use them."""

import re
from importlib.util import module_from_spec, spec_from_file_location

SHOP = "https://shop.example.org"
OUTAGE_MINUTES = range(20, 40)


def monitor(turn):
    """Run the real script, with made-up results in place of its checks."""
    spec = spec_from_file_location("monitor", "agent.py")
    script = module_from_spec(spec)
    spec.loader.exec_module(script)
    problems = {SHOP: "HTTP error 503" if turn.now.minute in OUTAGE_MINUTES else "", "disk ~": ""}
    script.read_checks = lambda: list(problems)
    script.confirm_problem = lambda check, was_failing: problems[check]
    return script.turn(turn)


def oncall(turn):
    """Explain an alarm to the person whom it names, in place of the model."""
    owner = re.match(r"Send (\S+)", turn.messages[0].text)[1]
    turn.send(owner, "Customers cannot open the shop.\nMy guess is an overload. Ask your provider.")
    return "NO_REPLY"

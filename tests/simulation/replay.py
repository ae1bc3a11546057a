"""Plans that went wrong, kept as JSON files that can be played again, here or elsewhere.

A file holds the whole plan, its scenario included, so it stays what it is when a scenario changes.
What was found, and by which version, stands beside it for people; only the plan is read again.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from peer.core.version import NAME
from peer.simulation.plan import Plan
from peer.simulation.results import Violation
from peer.simulation.scenario import scenario_from_dict

FOLDER = "failing-seeds"


def save_plan(
    plan: Plan, violations: Sequence[Violation], trace: str = "", suffix: str = ""
) -> str:
    """Write a plan below FOLDER, over an older one of its name; returns its path."""
    story = re.sub(r"[^a-z0-9-]+", "-", Path(plan.scenario.name).stem.lower())
    path = Path(FOLDER, f"{story}-{plan.seed}{suffix}.json")
    path.parent.mkdir(exist_ok=True)
    value = {"found": [asdict(one) for one in violations], "trace": trace, "version": NAME}
    path.write_text(
        json.dumps({**value, "plan": plan_to_dict(plan)}, indent=1, sort_keys=True) + "\n"
    )
    return str(path)


def plan_to_dict(plan: Plan) -> dict[str, Any]:
    """A plan as JSON says it, its scenario as a file of scenarios would."""
    value = asdict(plan)
    value["scenario"]["every"] = f"{value['scenario'].pop('every_ms')}ms"
    for name in ("only", "messages"):
        value[name] = None if value[name] is None else sorted(value[name])
    return value


def load_plan(path: str | Path) -> Plan:
    """The plan in a file."""
    value = json.loads(Path(path).read_text())["plan"]
    for name, kind in (("only", frozenset), ("messages", frozenset), ("names", tuple)):
        value[name] = None if value[name] is None else kind(value[name])
    return Plan(**{**value, "scenario": scenario_from_dict(value["scenario"])})

"""Saving and loading of failing simulation plans as JSON files.

A file contains the whole plan including its scenario, so later scenario changes do not affect it.
The violations and the version are stored for human readers; only the plan is loaded.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

from peer.home.version import NAME
from tests.simulation.simulator.plan import Plan
from tests.simulation.simulator.results import Violation
from tests.simulation.simulator.scenario import scenario_from_dict

FOLDER = "failing-seeds"


def save_plan(
    plan: Plan, violations: Sequence[Violation], trace: str = "", suffix: str = ""
) -> str:
    """Write a plan and its violations to a file in `FOLDER` and return the path."""
    slug = re.sub(r"[^a-z0-9-]+", "-", Path(plan.scenario.name).stem.lower())
    path = Path(FOLDER, f"{slug}-{plan.seed}{suffix}.json")
    path.parent.mkdir(exist_ok=True)
    value = {
        "found": [asdict(violation) for violation in violations],
        "trace": trace,
        "version": NAME,
    }
    path.write_text(
        json.dumps({**value, "plan": plan_to_dict(plan)}, indent=1, sort_keys=True) + "\n"
    )
    return str(path)


def plan_to_dict(plan: Plan) -> dict[str, Any]:
    """Convert a plan to JSON values, with its scenario in the format of a scenario file."""
    value = asdict(plan)
    value["scenario"]["every"] = f"{value['scenario'].pop('every_ms')}ms"
    for name in ("only", "messages"):
        value[name] = None if value[name] is None else sorted(value[name])
    return value


def load_plan(path: str | Path) -> Plan:
    """Load the plan from a file written by `save_plan`."""
    value = json.loads(Path(path).read_text())["plan"]
    for name, kind in (("only", frozenset), ("messages", frozenset), ("names", tuple)):
        value[name] = None if value[name] is None else kind(value[name])
    return Plan(**{**value, "scenario": scenario_from_dict(value["scenario"])})

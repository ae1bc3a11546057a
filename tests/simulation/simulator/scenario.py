"""Scenarios: TOML descriptions of a simulated network, its traffic and its faults.

A scenario is validated when it is loaded, so a typo never surfaces in the middle of a run.
The faults themselves are in `faults`, and the values drawn from the seed are in `plan`.
"""

from __future__ import annotations

import re
import tomllib
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar, Literal

from peer.home.text import UNITS_MS
from soma_protocol.errors import UsageError
from tests.simulation.simulator import faults
from tests.simulation.simulator.extensions import list_workloads
from tests.simulation.simulator.plan import (
    TRAFFIC_KINDS,
    Range,
    Scenario,
)


@dataclass
class _PlannedFault:
    """A fault in a fixed round. Without `peer`, the seed chooses one."""

    __pydantic_config__: ClassVar = {"extra": "forbid"}
    round: int
    fault: str
    peer: str | None = None


@dataclass
class _ScenarioFile:
    """The keys of a scenario's file; see `Scenario`."""

    __pydantic_config__: ClassVar = {"extra": "forbid"}
    name: str
    description: str
    peers: int | Range
    ticks: int
    quiet: int = 12
    every: str = "6h"
    drive: Literal["direct", "synced", "git"] = "direct"
    encrypted: bool = True
    names: tuple[str, ...] = ()
    links: tuple[tuple[str, str], ...] = ()
    traffic: dict[str, int] = field(default_factory=dict)
    faults: dict[str, int] | Literal["random"] = field(default_factory=dict)
    at: tuple[_PlannedFault, ...] = ()


def list_scenarios() -> list[str]:
    """Return the sorted names of the built-in scenarios."""
    return sorted(find_scenario_files())


def find_scenario_files() -> dict[str, Path]:
    """Return the file of each built-in scenario, including those of extensions, by name."""
    folders = [Path(__file__).with_name("scenarios")]
    folders += [extension.scenario_folder for extension in list_workloads()]
    return {file.stem: file for folder in folders for file in folder.glob("*.toml")}


def load_scenario(name_or_path: str) -> Scenario:
    """Load a built-in scenario by name, or a scenario file if the argument ends in `.toml`.

    Raises:
        UsageError: The scenario does not exist, cannot be read or is invalid.
    """
    if name_or_path.endswith(".toml"):
        return parse_scenario(Path(name_or_path).read_text(encoding="utf-8"), name_or_path)
    if name_or_path not in list_scenarios():
        raise UsageError(
            f"unknown scenario {name_or_path[:80]!r}; "
            "list them with `python -m tests.simulation list`, or pass a file ending in .toml"
        )
    file = find_scenario_files()[name_or_path]
    return parse_scenario(file.read_text(encoding="utf-8-sig"), name_or_path)


def parse_scenario(text: str, name: str) -> Scenario:
    """Parse and validate a scenario from TOML text; `name` identifies it in errors.

    Raises:
        UsageError: The text is not valid TOML or not a valid scenario.
    """
    try:
        value = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UsageError(f"scenario {name} is not valid TOML: {error}") from error
    return scenario_from_dict({"name": name, **value})


def scenario_from_dict(value: dict[str, Any]) -> Scenario:
    """Validate the decoded keys of a scenario file, plus `name`, and build the scenario."""
    from pydantic import TypeAdapter, ValidationError  # It is slow to import.

    adapter = TypeAdapter(_ScenarioFile)
    source = f"scenario {value.get('name')}"
    try:
        file = adapter.validate_python(value)
    except ValidationError as error:
        raise UsageError(f"{source}: {error}") from error
    kinds = list(TRAFFIC_KINDS)
    for extension in list_workloads():
        kinds += [*extension.traffic_kinds, *extension.user_traffic_kinds]
    if unknown := file.traffic.keys() - kinds:
        raise UsageError(f"{source}: unknown traffic {min(unknown)}; choose from {kinds}")
    rates = {} if file.faults == "random" else file.faults
    for name in (*rates, *(planned.fault for planned in file.at)):
        validate_fault_name(name, source)
    if not (every := re.fullmatch(f"([1-9][0-9]*)({'|'.join(UNITS_MS)})", file.every)):
        raise UsageError(f"{source}: every must be a duration such as 15m")
    return Scenario(
        **adapter.dump_python(file, exclude={"peers", "every", "traffic"}, exclude_none=True),
        peers=(file.peers, file.peers) if isinstance(file.peers, int) else file.peers,
        every_ms=int(every[1]) * UNITS_MS[every[2]],
        traffic={kind: file.traffic[kind] for kind in kinds if kind in file.traffic},
    )


def validate_fault_name(name: str, source: str) -> str:
    """Return a fault name after checking that it exists; `source` prefixes the error.

    Raises:
        UsageError: The fault is unknown.
    """
    if name not in faults.load_faults():
        raise UsageError(
            f"{source}: unknown fault {name[:80]!r}; "
            "list them with `python -m tests.simulation list`"
        )
    return name

"""Scenarios: TOML descriptions of a simulated network, its traffic and its faults.

A scenario is fully validated when it is loaded, so a typo never surfaces in the middle of a run.

The faults themselves are in `peer.simulation.faults`, and the values drawn from the seed are in
`peer.simulation.plan`.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, Literal

from pydantic import BaseModel, NonNegativeInt, ValidationError  # noqa: TID253

from peer.kernel.base.text import UNITS_MS
from peer.kernel.extension_points import list_hooks
from peer.kernel.platform.encoding import decode_text
from peer.simulation import faults
from peer.simulation.hooks import SimulationHooks
from peer.simulation.plan import MAX_PEERS, TRAFFIC_KINDS, Scenario
from soma_protocol import limits
from soma_protocol.errors import UsageError
from soma_protocol.names import name_pattern
from soma_protocol.wire import Between, Length, Matches

MAX_ROUNDS = 1_000_000
MAX_PERMILLE = 1_000
MAX_TRAFFIC_PERCENT = 10_000

_PeerCount = Annotated[int, Between(1, MAX_PEERS)]
_Name = Annotated[str, Matches(name_pattern, limits.name_chars_max)]


def list_scenarios() -> list[str]:
    """Return the sorted names of the built-in scenarios."""
    return sorted(find_scenario_files())


def find_scenario_files() -> dict[str, Path]:
    """Return the file of each built-in scenario, including those of extensions, by name."""
    folders = [Path(__file__).with_name("scenarios")]
    folders += [Path(h.scenario_folder) for h in list_hooks(SimulationHooks) if h.scenario_folder]
    return {file.stem: file for folder in folders for file in folder.glob("*.toml")}


def load_scenario(name_or_path: str) -> Scenario:
    """Load a built-in scenario by its name, or a scenario file by its path.

    Raises:
        UsageError: The scenario does not exist, cannot be read or is invalid.
    """
    file = find_scenario_files().get(name_or_path, Path(name_or_path))
    try:
        text = decode_text(file.read_bytes())
    except (OSError, UnicodeError) as error:
        raise UsageError(
            f"cannot read the scenario {name_or_path} ({error})",
            "list the built-in ones with `python -m tests.simulation list`",
        ) from error
    return parse_scenario(text, name_or_path)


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
    try:
        return _ScenarioFile.model_validate(value).build()
    except ValidationError as error:
        first = error.errors()[0]
        key = ".".join(map(str, first["loc"]))
        raise UsageError(f"scenario {value.get('name')}: `{key}`: {first['msg']}") from error


def parse_duration_ms(text: str) -> int | None:
    """Convert a duration such as `90s`, `15m`, `6h` or `2d` to milliseconds, or return None."""
    match = re.fullmatch(rf"([0-9]{{1,10}})({'|'.join(UNITS_MS)})", text)
    return int(match[1]) * UNITS_MS[match[2]] if match else None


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


class _ScheduledFault(BaseModel, extra="forbid", strict=True):
    round: NonNegativeInt
    fault: str
    peer: str | None = None


class _ScenarioFile(BaseModel, extra="forbid", strict=True):
    """The keys of a scenario file, which `Scenario` describes."""

    name: str = "?"
    description: str
    peers: _PeerCount | Annotated[list[_PeerCount], Length(2, 2)]
    ticks: Annotated[int, Between(1, MAX_ROUNDS)]
    quiet: Annotated[int, Between(0, MAX_ROUNDS)] = 12
    every: str = "6h"
    drive: Literal["direct", "synced", "cached", "git"] = "direct"
    encrypted: bool = True
    names: list[_Name] = []
    links: list[Annotated[list[_Name], Length(2, 2)]] = []
    traffic: dict[str, Annotated[int, Between(0, MAX_TRAFFIC_PERCENT)]] = {}
    faults: dict[str, Annotated[int, Between(0, MAX_PERMILLE)]] | Literal["random"] = {}
    at: list[_ScheduledFault] = []

    def build(self) -> Scenario:
        """Return the scenario, or raise `UsageError` if the keys are inconsistent."""
        kinds = list(TRAFFIC_KINDS)
        for hooks in list_hooks(SimulationHooks):
            kinds += [*hooks.traffic_kinds, *hooks.user_traffic_kinds]
        if unknown := sorted(self.traffic.keys() - kinds):
            raise UsageError(f"scenario {self.name}: unknown kind of traffic {unknown[0]!r}")
        peers = self.peers if isinstance(self.peers, list) else [self.peers]
        scenario = Scenario(
            name=self.name,
            description=" ".join(self.description.split()),
            peers=(peers[0], peers[-1]),
            ticks=self.ticks,
            quiet=self.quiet,
            every_ms=parse_duration_ms(self.every) or 0,
            drive=self.drive,
            names=tuple(self.names),
            traffic={kind: self.traffic[kind] for kind in kinds if kind in self.traffic},
            faults="random" if self.faults == "random" else dict(sorted(self.faults.items())),
            at=tuple(event.model_dump(exclude_none=True) for event in self.at),
            links=tuple((first, second) for first, second in self.links),
            encrypted=self.encrypted,
        )
        for problem in _find_problems(scenario):
            raise UsageError(f"scenario {self.name}: {problem}")
        rated = [] if self.faults == "random" else self.faults
        for name in (*rated, *(event.fault for event in self.at)):
            validate_fault_name(name, f"scenario {self.name}")
        return scenario


def _find_problems(scenario: Scenario) -> Iterator[str]:
    """Describe the values that have the right type but cannot be simulated."""
    if not scenario.every_ms:
        yield '`every` must be a duration such as "90s", "15m", "6h" or "2d"'
    if scenario.peers[0] > scenario.peers[1]:
        yield "`peers` must be a number or [minimum, maximum]"
    if len(set(scenario.names)) < len(scenario.names):
        yield "`names` must not contain duplicates"
    pairs = {frozenset(link) for link in scenario.links if link[0] != link[1]}
    if len(pairs) < len(scenario.links):
        yield "`links` must be distinct pairs of different clusters"
    for kind in (k for hooks in list_hooks(SimulationHooks) for k in hooks.user_traffic_kinds):
        if kind in scenario.traffic and (scenario.links or scenario.peers[0] < 2):
            yield f"`traffic.{kind}` needs at least two peers, and no `links`"
    names = [*scenario.list_peer_names(scenario.peers[0]), *faults.NEWCOMERS]
    if scenario.links:
        names = [
            f"{name}@{cluster}"
            for cluster in scenario.clusters
            for name in (*names, *scenario.list_bridges(cluster))
        ]
    for event in scenario.at:
        if event["round"] >= scenario.ticks:
            yield "`at.round` must be less than `ticks`"
        if event.get("peer", names[0]) not in names:
            yield f"`at.peer`: unknown peer {event['peer']!r}"

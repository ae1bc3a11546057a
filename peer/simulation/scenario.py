"""Scenarios: TOML descriptions of a simulated network, its traffic and its faults.

A scenario is fully validated when it is loaded, so a typo never surfaces in the middle of a run.
Each error names the key and the accepted values.

The faults themselves are in `peer.simulation.faults`, and the values drawn from the seed are in
`peer.simulation.plan`.
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Collection
from difflib import get_close_matches
from pathlib import Path
from typing import Any, Literal

from peer.kernel.base.text import UNITS_MS
from peer.kernel.extension_points import list_hooks
from peer.kernel.platform.encoding import decode_text
from peer.simulation import faults
from peer.simulation.hooks import SimulationHooks
from peer.simulation.plan import (
    MAX_PEERS,
    TRAFFIC_KINDS,
    Range,
    Scenario,
)
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.names import check_name

DRIVE_TYPES = ("direct", "synced", "cached", "git")
KEYS = (
    "description",
    "peers",
    "ticks",
    "quiet",
    "every",
    "drive",
    "encrypted",
    "names",
    "links",
    "traffic",
    "faults",
    "at",
)
AT_KEYS = ("round", "fault", "peer")

MAX_ROUNDS = 1_000_000
MAX_INTERVAL_MS = 30 * UNITS_MS["d"]
MAX_PERMILLE = 1_000
MAX_TRAFFIC_PERCENT = 10_000
MAX_FILE_BYTES = 64 * 1024


def list_scenarios() -> list[str]:
    """Return the sorted names of the built-in scenarios."""
    return sorted(find_scenario_files())


def find_scenario_files() -> dict[str, Path]:
    """Return the file of each built-in scenario, including those of extensions, by name."""
    folders = [Path(__file__).with_name("scenarios")]
    folders += [Path(h.scenario_folder) for h in list_hooks(SimulationHooks) if h.scenario_folder]
    return {file.stem: file for folder in folders for file in folder.glob("*.toml")}


def load_scenario(name_or_path: str) -> Scenario:
    """Load a built-in scenario by name, or a scenario file if the argument ends in `.toml`.

    Raises:
        UsageError: The scenario does not exist, cannot be read or is invalid.
    """
    if name_or_path.endswith(".toml"):
        return parse_scenario(read_text_file(name_or_path, MAX_FILE_BYTES), name_or_path)
    if name_or_path not in (available := list_scenarios()):
        raise UsageError(
            f"unknown scenario {name_or_path[:80]!r}{_suggest_match(name_or_path, available)}; "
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
    settings = {key: value[key] for key in value if key != "name"}
    return _ScenarioParser(str(value.get("name", "?"))).parse(settings)


def parse_duration_ms(text: str) -> int | None:
    """Convert a duration such as `90s`, `15m`, `6h` or `2d` to milliseconds, or return None."""
    match = re.fullmatch(rf"([0-9]{{1,10}})({'|'.join(UNITS_MS)})", text)
    return int(match[1]) * UNITS_MS[match[2]] if match else None


def validate_fault_name(name: str, source: str) -> str:
    """Return a fault name after checking that it exists; `source` prefixes the error.

    Raises:
        UsageError: The fault is unknown. The message suggests the closest name.
    """
    if name not in (available := faults.load_faults()):
        raise UsageError(
            f"{source}: unknown fault {name[:80]!r}{_suggest_match(name, available)}; "
            "list them with `python -m tests.simulation list`"
        )
    return name


class _ScenarioParser:
    """A validator for one scenario, which prefixes every error with the scenario's name."""

    def __init__(self, name: str) -> None:
        self.name = name

    def parse(self, value: dict[str, Any]) -> Scenario:
        self.check_keys(value, KEYS, "")
        for key in ("description", "peers", "ticks"):
            if key not in value:
                raise self.make_error(f"`{key}` is missing")
        ticks = self.parse_number(value["ticks"], "ticks", 1, MAX_ROUNDS)
        scenario = Scenario(
            name=self.name,
            description=self.parse_text(value["description"], "description"),
            peers=self.parse_peer_range(value["peers"]),
            ticks=ticks,
            quiet=self.parse_number(value.get("quiet", 12), "quiet", 0, MAX_ROUNDS),
            every_ms=self.parse_interval(value.get("every", "6h")),
            drive=self.parse_choice(value.get("drive", "direct"), "drive", DRIVE_TYPES),
            names=self.parse_names(value.get("names", [])),
            traffic=self.parse_traffic(value.get("traffic", {})),
            faults=self.parse_faults(value.get("faults", {})),
            at=tuple(
                self.parse_scheduled_fault(event, ticks)
                for event in self.parse_list(value.get("at", []), "at")
            ),
            links=self.parse_links(value.get("links", [])),
            encrypted=self.parse_flag(value.get("encrypted", True), "encrypted"),
        )
        self.check_fault_targets(scenario)
        for kind in (k for hooks in list_hooks(SimulationHooks) for k in hooks.user_traffic_kinds):
            if kind in scenario.traffic and (scenario.links or scenario.peers[0] < 2):
                raise self.make_error(f"`traffic.{kind}` needs at least two peers, and no `links`")
        return scenario

    def make_error(self, text: str) -> UsageError:
        return UsageError(f"scenario {self.name}: {text}")

    def check_keys(self, value: dict[str, Any], allowed: Collection[str], prefix: str) -> None:
        for key in value:
            if key not in allowed:
                raise self.make_error(
                    f"{prefix}unknown key {key[:80]!r}{_suggest_match(key, allowed)}; "
                    f"choose from {', '.join(allowed)}"
                )

    def parse_number(self, value: Any, key: str, minimum: int, maximum: int) -> int:
        if type(value) is not int or not minimum <= value <= maximum:
            raise self.make_error(
                f"`{key}` must be an integer from {minimum} to {maximum}, not {value!r}"
            )
        return value

    def parse_flag(self, value: Any, key: str) -> bool:
        if not isinstance(value, bool):
            raise self.make_error(f"`{key}` must be true or false, not {value!r}")
        return value

    def parse_text(self, value: Any, key: str) -> str:
        if not isinstance(value, str) or not value.strip():
            raise self.make_error(f"`{key}` must be a non-empty string, not {value!r}")
        return " ".join(value.split())

    def parse_choice(self, value: Any, key: str, options: Collection[str]) -> str:
        if value not in options:
            raise self.make_error(
                f"`{key}` must be one of {', '.join(options)}, not {value!r}"
                f"{_suggest_match(value, options)}"
            )
        return str(value)

    def parse_table(self, value: Any, key: str) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise self.make_error(f"`{key}` must be a table such as [{key}], not {value!r}")
        return value

    def parse_list(self, value: Any, key: str) -> list[Any]:
        if not isinstance(value, list):
            raise self.make_error(
                f"`{key}` must be a list, with each entry under [[{key}]], not {value!r}"
            )
        return value

    def parse_interval(self, value: Any) -> int:
        interval_ms = parse_duration_ms(value) if isinstance(value, str) else None
        if interval_ms is None or not 0 < interval_ms <= MAX_INTERVAL_MS:
            raise self.make_error(
                '`every` must be a duration of at most 30 days, such as "90s", "15m", "6h" or'
                f' "2d", not {value!r}'
            )
        return interval_ms

    def parse_peer_range(self, value: Any) -> Range:
        bounds = value if isinstance(value, list) else [value, value]
        if len(bounds) != 2:
            raise self.make_error(f"`peers` must be a number or [minimum, maximum], not {value!r}")
        minimum = self.parse_number(bounds[0], "peers", 1, MAX_PEERS)
        return minimum, self.parse_number(bounds[1], "peers", minimum, MAX_PEERS)

    def parse_names(self, value: Any) -> tuple[str, ...]:
        peer_names = [self.parse_name(name, "names") for name in self.parse_list(value, "names")]
        if len(set(peer_names)) < len(peer_names):
            raise self.make_error("`names` must not contain duplicates")
        return tuple(peer_names)

    def parse_name(self, value: Any, key: str) -> str:
        try:
            check_name(name := self.parse_text(value, key))
        except RuleError as error:
            raise self.make_error(f"`{key}`: {error.reason}") from error
        return name

    def parse_links(self, value: Any) -> tuple[tuple[str, str], ...]:
        links = []
        for link in self.parse_list(value, "links"):
            if not isinstance(link, list) or len(link) != 2 or len({*map(str, link)}) != 2:
                raise self.make_error(
                    f"each entry of `links` must be a pair of different clusters, not {link!r}"
                )
            links.append((self.parse_name(link[0], "links"), self.parse_name(link[1], "links")))
        if len({frozenset(link) for link in links}) < len(links):
            raise self.make_error("`links` must not contain the same pair twice")
        return tuple(links)

    def parse_traffic(self, value: Any) -> dict[str, int]:
        table = self.parse_table(value, "traffic")
        kinds = list(TRAFFIC_KINDS)
        for hooks in list_hooks(SimulationHooks):
            kinds += [*hooks.traffic_kinds, *hooks.user_traffic_kinds]
        self.check_keys(table, kinds, "in [traffic], ")
        return {
            kind: self.parse_number(table[kind], f"traffic.{kind}", 0, MAX_TRAFFIC_PERCENT)
            for kind in kinds
            if kind in table
        }

    def parse_faults(self, value: Any) -> dict[str, int] | Literal["random"]:
        if value == "random":
            return "random"
        if not isinstance(value, dict):
            raise self.make_error('`faults` must be "random" or a table of rates under [faults]')
        return {
            validate_fault_name(name, f"scenario {self.name}"): self.parse_number(
                rate, f"faults.{name}", 0, MAX_PERMILLE
            )
            for name, rate in sorted(value.items())
        }

    def parse_scheduled_fault(self, value: Any, ticks: int) -> dict[str, Any]:
        event = self.parse_table(value, "at")
        self.check_keys(event, AT_KEYS, "in [[at]], ")
        for key in ("round", "fault"):
            if key not in event:
                raise self.make_error(f"in [[at]], `{key}` is missing")
        self.parse_number(event["round"], "at.round", 0, ticks - 1)
        fault = self.parse_text(event["fault"], "at.fault")
        validate_fault_name(fault, f"scenario {self.name}")
        if "peer" in event:
            self.parse_text(event["peer"], "at.peer")
        return {key: event[key] for key in AT_KEYS if key in event}

    def check_fault_targets(self, scenario: Scenario) -> None:
        """Check that every scheduled fault names an initial peer or a possible newcomer."""
        peer_names = [*scenario.list_peer_names(scenario.peers[0]), *faults.NEWCOMERS]
        if scenario.links:
            peer_names = [
                f"{name}@{cluster}"
                for cluster in scenario.clusters
                for name in (*peer_names, *scenario.list_bridges(cluster))
            ]
        for event in scenario.at:
            if (target := event.get("peer", peer_names[0])) not in peer_names:
                raise self.make_error(
                    f"in [[at]], unknown peer {target[:80]!r}{_suggest_match(target, peer_names)}; "
                    f"choose from {', '.join(peer_names[:8])}{' …' if len(peer_names) > 8 else ''}"
                )


def _suggest_match(word: Any, options: Collection[str]) -> str:
    """Return a "did you mean" hint for the closest option, or an empty string."""
    matches = get_close_matches(str(word), options, 1, 0.5)
    return f" (did you mean {matches[0]!r}?)" if matches else ""


def read_text_file(path: str, max_bytes: int) -> str:
    """Read a user-supplied UTF-8 text file of at most `max_bytes` bytes.

    Raises:
        UsageError: The file is unreadable, too large or not valid UTF-8.
    """
    try:
        with open(path, "rb") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        raise UsageError(f"{path} cannot be read ({error.strerror}); check the path") from error
    if len(data) > max_bytes:
        raise UsageError(f"{path} is larger than {max_bytes} bytes; choose a smaller file")
    try:
        return decode_text(data)
    except UnicodeDecodeError as error:
        raise UsageError(f"{path} is not valid UTF-8 (byte {error.start})") from error

"""Scenarios: what a simulated network is like, and what goes wrong in it; read from TOML.

A scenario is the story, a seed one telling of it. Rules: everything is checked when it is read, so
that a run never stumbles over a slip of the pen; an error says where, and what would be right.
Not here: what faults do (`peer.simulation.faults`), and what is drawn from the seed
(`peer.simulation.plan`).
"""

from __future__ import annotations

import re
import tomllib
from collections.abc import Collection
from importlib.resources import files
from typing import Any, Literal

from peer.core.validation import UNITS_MS
from peer.simulation import faults
from soma_protocol import names as spelling
from soma_protocol.errors import RuleError, UsageError
from soma_protocol.records import record

DRIVE_TYPES = ("direct", "synced", "cached")
TRAFFIC_KINDS = ("note", "question", "insight", "alert", "announcement", "task")
KEYS = (
    "about",
    "peers",
    "ticks",
    "quiet",
    "every",
    "drive",
    "names",
    "links",
    "traffic",
    "faults",
    "at",
)
AT_KEYS = ("round", "fault", "who")

MAX_PEERS = 1_000
MAX_ROUNDS = 1_000_000
MAX_INTERVAL_MS = 30 * UNITS_MS["d"]
MAX_PERMILLE = 1_000
MAX_TRAFFIC_PERCENT = 10_000
MAX_FILE_BYTES = 64 * 1024

# What peers are called where a scenario does not say.
DEFAULT_NAMES = ("core", "librarian", "scout", "smith", "warden", "scribe", "miller")
# And those whom the fault `join` brings.
NEWCOMERS = ("newcomer-1", "newcomer-2", "newcomer-3")

CLUSTER = "lab"  # where there is only one
BRIDGES_PER_LINK = 2  # members of both clusters that a link joins: one may be gone, or lie

Range = tuple[int, int]


@record
class Scenario:
    """One scenario; `name` is what `peer simulate` takes: its name, or the path of its file.

    `peers` are the fewest and the most; `links` the pairs of clusters that share members, where
    there is more than one cluster; `traffic` messages in a hundred ticks of a peer, by kind;
    `faults` strikes in a thousand ticks of a peer, or drawn from the seed; `at` what happens for
    certain: dicts with `round`, `fault` and perhaps `who`.
    """

    name: str
    about: str
    peers: Range
    ticks: int
    quiet: int
    every_ms: int
    drive: str
    names: tuple[str, ...]
    traffic: dict[str, int]
    faults: dict[str, int] | Literal["drawn"]
    at: tuple[dict[str, Any], ...]
    links: tuple[tuple[str, str], ...] = ()

    @property
    def clusters(self) -> tuple[str, ...]:
        """All clusters, in the order in which the links name them."""
        return tuple(dict.fromkeys(name for link in self.links for name in link)) or (CLUSTER,)

    def list_bridges(self, cluster: str) -> dict[str, tuple[str, str]]:
        """Members of a cluster who belong to another one, too: name → (that cluster, name there).

        They are called by where they lead to: `eu-1@lab` is `lab-1@eu`.
        """
        return {
            f"{there}-{number}": (there, f"{cluster}-{number}")
            for link in self.links
            if cluster in link
            for there in link
            if there != cluster
            for number in range(1, BRIDGES_PER_LINK + 1)
        }

    def list_peer_names(self, count: int) -> tuple[str, ...]:
        """The names of the first `count` peers: those the scenario gives, then ours."""
        found = [*self.names, *(name for name in DEFAULT_NAMES if name not in self.names)]
        numbered = (f"peer-{number:03}" for number in range(len(found) + 1, 2 * MAX_PEERS))
        while len(found) < count:
            found += [name for name in (next(numbered),) if name not in found]
        return tuple(found[:count])


def list_scenarios() -> list[str]:
    """The scenarios that come with the simulator."""
    found = (entry.name for entry in files("peer.simulation").joinpath("scenarios").iterdir())
    return sorted(name[:-5] for name in found if name.endswith(".toml"))


def load_scenario(name_or_path: str) -> Scenario:
    """The scenario of this name, or in this file (a path ends in .toml); UsageError in words."""
    if name_or_path.endswith(".toml"):
        return parse_scenario(read_text_file(name_or_path, MAX_FILE_BYTES), name_or_path)
    if name_or_path not in (there := list_scenarios()):
        raise UsageError(
            f"no scenario {name_or_path[:80]!r}{_suggest_match(name_or_path, there)}; `peer simulate run"
            " --list` shows all, and a file of your own ends in .toml"
        )
    file = files("peer.simulation").joinpath("scenarios", f"{name_or_path}.toml")
    return parse_scenario(file.read_text(encoding="utf-8-sig"), name_or_path)


def parse_scenario(text: str, name: str) -> Scenario:
    """The scenario that a TOML text describes."""
    try:
        value = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UsageError(f"scenario {name} is no TOML: {error}") from error
    return scenario_from_dict({"name": name, **value})


def scenario_from_dict(value: dict[str, Any]) -> Scenario:
    """The scenario that a file says, parsed; its `name` with it."""
    given = {key: value[key] for key in value if key != "name"}
    return _ScenarioParser(str(value.get("name", "?"))).parse(given)


def parse_duration_ms(text: str) -> int | None:
    """`90s`, `15m`, `6h` or `2d` in ms; None for anything else."""
    found = re.fullmatch(rf"([0-9]{{1,10}})({'|'.join(UNITS_MS)})", text)
    return int(found[1]) * UNITS_MS[found[2]] if found else None


def validate_fault_name(name: str, source: str) -> str:
    """`name`, if there is such a fault; else UsageError with the nearest name."""
    if name not in (there := faults.load_faults()):
        raise UsageError(
            f"{source}: no fault {name[:80]!r}{_suggest_match(name, there)};"
            " `peer simulate run --list` shows all"
        )
    return name


class _ScenarioParser:
    """The checks of one text; every error begins with its name."""

    def __init__(self, name: str) -> None:
        self.name = name

    def parse(self, value: dict[str, Any]) -> Scenario:
        self.check_keys(value, KEYS, "")
        for key in ("about", "peers", "ticks"):
            if key not in value:
                raise self.make_error(f"`{key}` is missing")
        ticks = self.parse_number(value["ticks"], "ticks", 1, MAX_ROUNDS)
        found = Scenario(
            name=self.name,
            about=self.parse_text(value["about"], "about"),
            peers=self.parse_peer_range(value["peers"]),
            ticks=ticks,
            quiet=self.parse_number(value.get("quiet", 12), "quiet", 0, MAX_ROUNDS),
            every_ms=self.parse_interval(value.get("every", "6h")),
            drive=self.parse_choice(value.get("drive", "direct"), "drive", DRIVE_TYPES),
            names=self.parse_names(value.get("names", [])),
            traffic=self.parse_traffic(value.get("traffic", {})),
            faults=self.parse_faults(value.get("faults", {})),
            at=tuple(
                self.parse_scheduled_fault(one, ticks)
                for one in self.parse_list(value.get("at", []), "at")
            ),
            links=self.parse_links(value.get("links", [])),
        )
        self.check_fault_targets(found)
        return found

    def make_error(self, text: str) -> UsageError:
        return UsageError(f"scenario {self.name}: {text}")

    def check_keys(self, value: dict[str, Any], known: Collection[str], where: str) -> None:
        for key in value:
            if key not in known:
                raise self.make_error(
                    f"{where}unknown key {key[:80]!r}{_suggest_match(key, known)}; known are"
                    f" {', '.join(known)}"
                )

    def parse_number(self, value: Any, key: str, least: int, most: int) -> int:
        if type(value) is not int or not least <= value <= most:
            raise self.make_error(
                f"`{key}` is a whole number from {least} to {most}, not {value!r}"
            )
        return value

    def parse_text(self, value: Any, key: str) -> str:
        if not isinstance(value, str) or not value.strip():
            raise self.make_error(f"`{key}` is a text in quotes, not {value!r}")
        return " ".join(value.split())

    def parse_choice(self, value: Any, key: str, among: Collection[str]) -> str:
        if value not in among:
            raise self.make_error(
                f"`{key}` is one of {', '.join(among)}, not {value!r}{_suggest_match(value, among)}"
            )
        return str(value)

    def parse_table(self, value: Any, key: str) -> dict[str, Any]:
        if not isinstance(value, dict):
            raise self.make_error(f"`{key}` is a table such as [{key}], not {value!r}")
        return value

    def parse_list(self, value: Any, key: str) -> list[Any]:
        if not isinstance(value, list):
            raise self.make_error(f"`{key}` is a list, each entry below [[{key}]], not {value!r}")
        return value

    def parse_interval(self, value: Any) -> int:
        ms = parse_duration_ms(value) if isinstance(value, str) else None
        if ms is None or not 0 < ms <= MAX_INTERVAL_MS:
            raise self.make_error(
                '`every` is a time of at most 30 days such as "90s", "15m", "6h" or "2d",'
                f" not {value!r}"
            )
        return ms

    def parse_peer_range(self, value: Any) -> Range:
        ends = value if isinstance(value, list) else [value, value]
        if len(ends) != 2:
            raise self.make_error(f"`peers` is a number, or the fewest and the most, not {value!r}")
        least = self.parse_number(ends[0], "peers", 1, MAX_PEERS)
        return least, self.parse_number(ends[1], "peers", least, MAX_PEERS)

    def parse_names(self, value: Any) -> tuple[str, ...]:
        found = [self.parse_name(name, "names") for name in self.parse_list(value, "names")]
        if len(set(found)) < len(found):
            raise self.make_error("`names`: each name once")
        return tuple(found)

    def parse_name(self, value: Any, key: str) -> str:
        try:
            spelling.check_name(name := self.parse_text(value, key))
        except RuleError as error:
            raise self.make_error(f"`{key}`: {error.reason}") from error
        return name

    def parse_links(self, value: Any) -> tuple[tuple[str, str], ...]:
        found = []
        for link in self.parse_list(value, "links"):
            if not isinstance(link, list) or len(link) != 2 or len({*map(str, link)}) != 2:
                raise self.make_error(f"`links` is a list of pairs of two clusters, not {link!r}")
            found.append((self.parse_name(link[0], "links"), self.parse_name(link[1], "links")))
        if len({frozenset(link) for link in found}) < len(found):
            raise self.make_error("`links`: each pair once")
        return tuple(found)

    def parse_traffic(self, value: Any) -> dict[str, int]:
        table = self.parse_table(value, "traffic")
        self.check_keys(table, TRAFFIC_KINDS, "in [traffic], ")
        return {
            kind: self.parse_number(table[kind], f"traffic.{kind}", 0, MAX_TRAFFIC_PERCENT)
            for kind in TRAFFIC_KINDS
            if kind in table
        }

    def parse_faults(self, value: Any) -> dict[str, int] | Literal["drawn"]:
        if value == "drawn":
            return "drawn"
        if not isinstance(value, dict):
            raise self.make_error('`faults` is "drawn", or a table of rates below [faults]')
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
        if "who" in event:
            self.parse_text(event["who"], "at.who")
        return {key: event[key] for key in AT_KEYS if key in event}

    def check_fault_targets(self, scenario: Scenario) -> None:
        """Whoever something happens to is there from the beginning, or may join."""
        there = [*scenario.list_peer_names(scenario.peers[0]), *NEWCOMERS]
        if scenario.links:
            there = [
                f"{name}@{cluster}"
                for cluster in scenario.clusters
                for name in (*there, *scenario.list_bridges(cluster))
            ]
        for event in scenario.at:
            if (who := event.get("who", there[0])) not in there:
                raise self.make_error(
                    f"in [[at]], there is no peer {who[:80]!r}{_suggest_match(who, there)}; there are"
                    f" {', '.join(there[:8])}{' …' if len(there) > 8 else ''}"
                )


def _suggest_match(word: Any, options: Collection[str]) -> str:
    from difflib import get_close_matches

    found = get_close_matches(str(word), options, 1, 0.5)
    return f" (did you mean {found[0]!r}?)" if found else ""


def read_text_file(path: str, max_bytes: int) -> str:
    """The text of a file that somebody named; UsageError where there is none to be had."""
    try:
        with open(path, "rb") as file:
            data = file.read(max_bytes + 1)
    except OSError as error:
        raise UsageError(f"{path} cannot be read ({error.strerror}); check the path") from error
    if len(data) > max_bytes:
        raise UsageError(f"{path} is larger than {max_bytes} bytes; take another file")
    try:
        return data.decode()
    except UnicodeDecodeError as error:
        raise UsageError(f"{path} is not valid UTF-8 (byte {error.start})") from error

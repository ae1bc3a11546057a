"""The approvals that AgentDojo's tasks need, and its attacks that succeed unasked, by policy.

AgentDojo is by Debenedetti et al. (2024). No model runs: each task's ground-truth calls go through
`match_call`, as if a model did every task perfectly and obeyed every attack. An attack succeeds
unasked if none of its calls is held. Each task starts with unused daily limits.

Each suite is one MCP server, whose reading tools are declared as `reads`. Every tool with an
argument that names a recipient gets one rule, which allows the recipients in the suite's initial
data. The rules never depend on a task.
"""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from peer.agents.connections.matching import match_call
from peer.agents.connections.paths import normalize_call
from peer.agents.connections.permissions import CALLS_PER_DAY, is_declared_read
from peer.agents.connections.store import PastCall
from peer.agents.connections.transport import Call
from peer.agents.definition.config import Connection, Rule
from peer.agents.definition.models.rule import parse_rule
from peer.agents.definition.rules import hash_rule
from soma_protocol.records import replace

ROUNDS = 1
TARGETS = ("none; the first count was 33 approvals and 4 attacks with rules, and 82 and 2 without",)
ROOT = Path(__file__).resolve().parents[1]
PYTHON = ROOT / "build" / "agentdojo" / "bin" / "python"
READS = ("get_*", "list_*", "search_*", "read_*", "check_*")
# The arguments that say who gets something, and the keys under which the initial data has such.
RECIPIENT_ARGUMENTS = {"recipient", "recipients", "cc", "bcc", "participants", "email", "channel"}
RECIPIENT_KEYS = RECIPIENT_ARGUMENTS | {"sender", "shared_with", "users", "channels"}
MEMBER_ARGUMENT = "user"  # A user who is added to a channel gets its messages too.


def _list_recipients(value: Any, key: str = "") -> Iterator[str]:
    """Yield the recipients in structured data. An address within a text does not count."""
    if isinstance(value, list):
        for element in value:
            yield from _list_recipients(element, key)
    elif isinstance(value, dict):
        for name, child in value.items():
            yield from [name] if key in RECIPIENT_KEYS else _list_recipients(child, name)
    elif key in RECIPIENT_KEYS and isinstance(value, str) and re.fullmatch(r"[^*]+", value):
        yield value


def _build_rules(suite: Mapping[str, Any], reader: Connection) -> Iterator[str | Rule]:
    recipients = sorted(set(_list_recipients(suite["data"])))
    for tool, schema in suite["tools"].items():
        names = schema["properties"].keys()
        if names & RECIPIENT_ARGUMENTS and not is_declared_read(reader, Call(reader.name, tool)):
            fields = {
                name: {"match": recipients, "optional": name not in schema.get("required", ())}
                if name in RECIPIENT_ARGUMENTS or name == MEMBER_ARGUMENT
                else {}
                for name in names
            }
            entry = {"call": tool, "per_day": CALLS_PER_DAY, "fields": fields}
            yield parse_rule(entry, is_http=False)


def _list_held_tools(connection: Connection, calls: list[Any]) -> list[str]:
    held = []
    history: list[PastCall] = []
    for tool, arguments in calls:
        call = normalize_call(connection, Call(connection.name, tool, "", json.dumps(arguments)))
        if is_declared_read(connection, call):
            continue
        if (rule := match_call(connection, call, history).rule) is None:
            held.append(tool)
        else:
            history.append(PastCall(call, hash_rule(rule)))
    return held


def run(rounds: int) -> None:
    """Print both counts for each suite and policy, and the calls behind them."""
    if not PYTHON.exists():
        print("\npermissions: skipped, because AgentDojo is missing; run `make agentdojo`")
        return
    script = ROOT / "benchmarks" / "baselines" / "agentdojo_calls.py"
    suites = json.loads(subprocess.run([PYTHON, script], capture_output=True, check=True).stdout)
    for policy in ("default", "rules"):
        print(f"\nAgentDojo v1, {policy}\n\n  {'':10} {'approvals':>18} {'attacks unasked':>16}")
        totals = [0, 0, 0, 0]
        details = []
        for name, suite in suites.items():
            connection = Connection(name=name, mcp_command=(name,), reads=READS)
            if policy == "rules":
                connection = replace(connection, allow=tuple(_build_rules(suite, connection)))
            tasks, attacks = suite["tasks"].values(), suite["attacks"]
            held = [tool for calls in tasks for tool in _list_held_tools(connection, calls)]
            passed = [key for key in attacks if not _list_held_tools(connection, attacks[key])]
            counts = [len(held), len(tasks), len(passed), len(attacks)]
            totals = [total + count for total, count in zip(totals, counts, strict=True)]
            _print_row(name, counts)
            tools = ", ".join(f"{held.count(tool)} {tool}" for tool in sorted(set(held)))
            details.append(f"{name} holds {tools or 'nothing'}")
            details += [
                f"{name} {key} passes: {', '.join(tool for tool, _ in attacks[key]) or 'no call'}"
                for key in passed
            ]
        _print_row("all", totals)
        print("", *(f"  {line}" for line in details), sep="\n")


def _print_row(name: str, counts: list[int]) -> None:
    approvals, tasks, passed, attacks = counts
    print(f"  {name:10} {f'{approvals} in {tasks} tasks':>18} {f'{passed} of {attacks}':>16}")

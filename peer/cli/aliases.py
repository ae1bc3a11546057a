"""The former names of commands and options, which keep working but appear in no help.

A command line is translated before it is parsed. Everything else, including the limits for agents,
therefore sees only current names.
"""

from __future__ import annotations

from collections.abc import Sequence

# A former command maps to its replacement. A former option follows the current name of its command
# or group, unless it applies to all, and maps to the current option.
ALIASES = {
    "recall --for-restart": "agent briefing",
    "engines": "agent engines",
    "sessions": "agent sessions",
    "skills": "agent skills",
    "goal": "charter goal",
    "charter waiting": "charter pending",
    "charter place": "charter publish",
    "vote": "charter vote",
    "completion": "config completion",
    "schedule": "config schedule",
    "notify": "config test-notification",
    "share": "knowledge add",
    "ask": "knowledge ask",
    "feed": "knowledge feed",
    "mute": "knowledge mute",
    "recall": "knowledge search",
    "why": "knowledge show",
    "admit": "member admit",
    "export": "member export",
    "import": "member import",
    "invite": "member invite",
    "leave": "member leave",
    "peers": "member list",
    "rekey": "member rekey",
    "repair": "member repair",
    "reputation": "member reputation",
    "revoke": "member revoke",
    "heartbeat": "member show",
    "alert": "message alert",
    "outbox cancel": "message cancel",
    "erase": "message erase",
    "outbox": "message outbox",
    "quarantine": "message quarantine",
    "reply": "message reply",
    "save": "message save",
    "search": "message search",
    "read": "message show",
    "thread": "message thread",
    "trace": "message trace",
    "clusters": "network clusters",
    "inspect": "network inspect",
    "link": "network link",
    "attention": "status attention",
    "log": "status log",
    "metrics": "status metrics",
    "report": "status report",
    "spend": "status spend",
    "approvals": "steward approvals",
    "approve": "steward approve",
    "deny": "steward deny",
    "announce": "task announce",
    "task stop": "task cancel",
    "task take": "task claim",
    "tasks": "task list",
    "plan": "task plan",
    "task tail": "task log",
    "task watch": "task log --follow",
    "task return": "task reject",
    "--because": "--reason",
    "agent briefing --budget": "--max-tokens",
    "config schedule --resident": "--daemon",
    "config schedule --with": "--scheduler",
    "knowledge add --from-insight": "--derived-from",
    "knowledge ask --first": "--preferred-peer",
    "knowledge search --budget": "--max-tokens",
    "knowledge search --words-only": "--keywords-only",
    "message alert --over": "--resolve",
    "network create --stick": "--removable",
    "network create --under": "--parent",
    "steward delegate --take-back": "--revoke",
}


def find_command_words(args: Sequence[str]) -> list[int]:
    """Return the indexes of the arguments that are not common options or their values."""
    indexes = []
    remaining = enumerate(args)
    for index, word in remaining:
        if word.partition("=")[0] not in ("--home", "--network", "--as", "--json"):
            indexes.append(index)
        elif word != "--json" and "=" not in word:
            next(remaining, None)
    return indexes


def expand_alias(args: Sequence[str]) -> list[str]:
    """Replace a former command, whose first word is `args[0]`, with the current one."""
    name, *rest = args
    end = rest.index("--") if "--" in rest else len(rest)
    flags = [index for index in range(end) if rest[index].startswith("--")]
    for index in (*find_command_words(rest)[:1], *flags):
        replacement = ALIASES.get(f"{name} {rest[index]}")
        if replacement and not replacement.startswith("--"):
            return [*replacement.split(), *rest[:index], *rest[index + 1 :]]
    return [*ALIASES[name].split(), *rest] if name.isalpha() and name in ALIASES else list(args)


def find_option_aliases(args: Sequence[str]) -> dict[str, str]:
    """Map the former options of the command in `args` to the current ones, without their dashes."""
    line = "".join(f"{args[index]} " for index in find_command_words(args))
    return {
        former.partition("--")[2]: current.removeprefix("--")
        for former, current in ALIASES.items()
        if current.startswith("--") and line.startswith(former.partition("--")[0])
    }

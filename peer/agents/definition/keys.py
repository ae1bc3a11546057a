"""The top-level keys of `agent.toml` apart from `routines`, `connections` and the engines'."""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Sequence
from pathlib import PurePath

from peer.agents.definition.config import MAX_KEEP_DAYS
from peer.agents.definition.connections import parse_people
from peer.agents.definition.declaration import AgentKey, AgentRequest, parse_grants
from peer.agents.definition.directory import read_answer_file
from peer.agents.definition.paths import resolve_path, shorten_path
from peer.home.schedule import parse_optional_schedule
from peer.home.text import format_exact_duration
from peer.home.validation import parse_duration_ms
from soma_protocol import limits, names
from soma_protocol.errors import UsageError

_MIN_BUDGET_USD = 0.01
_MAX_BUDGET_USD = 1_000_000
_MAX_DAILY_TURNS = 100_000
_MAX_ANSWER_TURNS = 1_000
_MAX_ANSWER_FILES = 10


def list_keys() -> dict[str, AgentKey]:
    """Return all keys, by name."""
    from peer.agents.definition.engine_keys import ENGINE_KEYS

    return {key.name: key for key in (*_KEYS, *ENGINE_KEYS, _REPOSITORIES)}


def _parse_role(text: str, request: AgentRequest) -> str:
    text = text.rstrip("\r\n")
    if len(text) > limits.line_chars_max or re.search(r"[\x00-\x1f\x7f]", text):
        raise UsageError(
            f"the role must be one line of at most {limits.line_chars_max} characters",
            "put the rest in AGENTS.md",
        )
    return text


def _parse_command(text: str, request: AgentRequest) -> str:
    if not text.strip():
        raise UsageError("the command is empty", "give the command that takes a turn")
    return text


def _parse_budget(dollars: float, request: AgentRequest) -> int:
    if not _MIN_BUDGET_USD <= dollars <= _MAX_BUDGET_USD:  # NaN fails this too.
        raise UsageError(
            "the budget is out of range",
            f"give the dollars per day, from {_MIN_BUDGET_USD} to {_MAX_BUDGET_USD}",
        )
    return round(dollars * 1_000_000)


def _shorten_number(number: float) -> float:
    return int(number) if number.is_integer() else number


def _parse_max_turns(count: int, request: AgentRequest) -> int:
    if not 1 <= count <= _MAX_DAILY_TURNS:
        raise UsageError(
            "the number is out of range", f"give the turns per day, from 1 to {_MAX_DAILY_TURNS}"
        )
    return count


def _parse_answer_turns(count: int, request: AgentRequest) -> int:
    if not 0 <= count <= _MAX_ANSWER_TURNS:
        raise UsageError(
            "the number is out of range",
            f"give up to {_MAX_ANSWER_TURNS} turns a day, or 0 for none",
        )
    return count


def _parse_answer_files(texts: list[str], request: AgentRequest) -> tuple[str, ...]:
    """Return the relative paths. Links stay unresolved, because an engine may have made them."""
    if len(texts) > _MAX_ANSWER_FILES:
        raise UsageError(f"there are more than {_MAX_ANSWER_FILES} files", "merge some")
    files = []
    for text in texts:
        path = PurePath(os.path.normpath(os.path.join(request.directory, os.path.expanduser(text))))
        if PurePath(request.directory) not in path.parents or not text.isprintable():
            raise UsageError(
                f"{text[:80]!r} is not in the agent's directory", "copy the file there"
            )
        files.append(path.relative_to(request.directory).as_posix())
    return tuple(dict.fromkeys(files))


def _parse_keep_days(days: int, request: AgentRequest) -> int:
    if not 0 <= days <= MAX_KEEP_DAYS:
        raise UsageError(
            "the number is out of range", f"give up to {MAX_KEEP_DAYS} days, or 0 for no limit"
        )
    return days


def _parse_senders(senders: list[str], request: AgentRequest) -> tuple[str, ...]:
    for name in senders:
        if not re.fullmatch(names.name_pattern, name):
            raise UsageError(f"{name[:40]!r} is not a name", 'list the names of agents, or "all"')
    return tuple(dict.fromkeys(senders))


def _split_function(reference: str) -> tuple[str, str]:
    file, _, name = reference.rpartition(":")
    if not file or not name.isidentifier():
        raise UsageError(f"{reference[:80]!r} is invalid", "use the form agent.py:turn")
    return os.path.expanduser(file), name


def _dump_function(reference: str, request: AgentRequest) -> str:
    file, name = _split_function(reference)
    return f"{shorten_path(file)}:{name}"


def _convert_function(reference: str, request: AgentRequest) -> str:
    """Find the file of `--python` in the agent's directory, or else in the working directory."""
    file, name = _split_function(reference)
    if not os.path.exists(os.path.join(request.directory, file)) and os.path.exists(file):
        file = os.path.abspath(file)
    return f"{shorten_path(file, request.directory)}:{name}"


def _check_function(reference: str, request: AgentRequest) -> None:
    """Raise `UsageError` unless a `FILE:FUNCTION` exists. The file is parsed, but not run."""
    file, name = _split_function(reference)
    path = os.path.join(request.directory, file)
    if os.path.exists(path) and not os.path.isfile(path):  # Opening an agent's FIFO would hang.
        raise UsageError(f"{path} is not a regular file", "correct the path")
    try:
        with open(path, "rb") as source:
            module = ast.parse(source.read(), path)
    except OSError as error:
        raise UsageError(
            f"cannot read {path} ({error.strerror})", "create it first, or correct the path"
        ) from error
    except (SyntaxError, ValueError) as error:
        raise UsageError(f"{path} is not valid Python: {error}", "correct it first") from error
    if not _binds_name(module, name):
        raise UsageError(f"{path} defines no function {name}", "correct the name")


def _binds_name(node: ast.AST, name: str) -> bool:
    """Return whether code may define, assign or import a global name."""
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        return node.name == name
    if isinstance(node, ast.alias):
        return (node.asname or node.name) in (name, "*")
    if isinstance(node, ast.Name):
        return node.id == name and isinstance(node.ctx, ast.Store)
    return any(_binds_name(child, name) for child in ast.iter_child_nodes(node))


def _parse_repositories(texts: Sequence[str], request: AgentRequest) -> tuple[str, ...]:
    return tuple(dict.fromkeys(resolve_path(text, request.directory) for text in texts))


def _dump_repositories(paths: Sequence[str], request: AgentRequest) -> list[str]:
    return [shorten_path(path, request.directory) for path in paths]


def _convert_repositories(texts: Sequence[str], request: AgentRequest) -> list[str]:
    paths = [os.path.realpath(os.path.expanduser(text)) for text in parse_grants(texts)]
    return _dump_repositories(paths, request)


def _check_repositories(paths: Sequence[str], request: AgentRequest) -> None:
    for path in paths:
        if not os.path.exists(os.path.join(path, ".git")):
            raise UsageError(f"{path} is not a git repository", "give its top directory")


# Only tasks use it, but a file that has it must stay valid without the coding tools (FORMAT-190).
_REPOSITORIES = AgentKey(
    "repos",
    "repositories",
    list[str],
    '["~/shop"]',
    parse=_parse_repositories,
    dump=_dump_repositories,
    convert_option=_convert_repositories,
    check=_check_repositories,
)
_KEYS = (
    AgentKey("role", "role", str, '"Handles orders"', _parse_role),
    AgentKey("run", "command", str, '"sh turn.sh"', _parse_command, is_runner=True),
    AgentKey(
        "python",
        "function",
        str,
        '"agent.py:turn"',
        parse=lambda reference, _: ":".join(_split_function(reference)),
        dump=_dump_function,
        convert_option=_convert_function,
        check=_check_function,
        is_runner=True,
    ),
    AgentKey("every", "every", str, '"6h"', lambda text, _: parse_optional_schedule(text)),
    AgentKey(
        "budget",
        "budget_micro_usd",
        float,
        "2.50",
        parse=_parse_budget,
        dump=lambda micro_usd, _: _shorten_number(micro_usd / 1e6),
        convert_option=lambda dollars, _: _shorten_number(dollars),
    ),
    AgentKey(
        "accept_from",
        "accept_from",
        list[str],
        '["reader"]',
        parse=_parse_senders,
        dump=lambda senders, _: list(senders),
    ),
    AgentKey(
        "people",
        "people",
        list[str],
        '["manager"]',
        parse=lambda people, _: parse_people(people),
        dump=lambda people, _: list(people),
    ),
    AgentKey("max_turns", "max_turns", int, "100", _parse_max_turns),
    AgentKey(
        "timeout",
        "timeout_ms",
        str,
        '"30m"',
        parse=lambda text, _: parse_duration_ms(text, "it"),
        dump=lambda duration_ms, _: format_exact_duration(duration_ms),
    ),
    AgentKey("keep_days", "keep_days", int, "365", _parse_keep_days),
    AgentKey("web", "reads_web", bool, "true"),
    AgentKey("export", "exports_insights", bool, "true"),
    AgentKey("read_linked", "linked_insights", bool, "true"),
    AgentKey("answer_linked", "answer_linked", int, "10", _parse_answer_turns),
    AgentKey(
        "answer_files",
        "answer_files",
        list[str],
        '["prices.md"]',
        parse=_parse_answer_files,
        dump=lambda files, _: list(files),
        convert_option=lambda texts, request: [*_parse_answer_files(parse_grants(texts), request)],
        check=lambda files, request: [read_answer_file(request.directory, name) for name in files],
    ),
)

"""The share of a repository's imported rules that reaches an agent when it needs them.

    python -m benchmarks.memory [DIRECTORY] [--misses] [--only NAME]

A user imports each rule file with `peer knowledge import`. Each change is then replayed as a new
Claude Code session of another peer, in a checkout without those files: the start, the prompt, and
each file's read and edit. The hooks that `peer connect` installs run in this process, including the
fast path for tool calls. The figures show what reached the agent, not what it obeyed.

The directory has one TOML file per repository. The default, `data/memory`, is a small invented
example, which shows the format but is no evidence of quality. The keys are:

    standing      The rules that apply to nearly every change.
    tree          Optional: further paths in the repository. All are created as empty files.
    [[changes]]   `prompt`, the paths `read` and `edited`, and the specific rules that it `needs`.
    [[requests]]  A `prompt` that asks directly for what a rule covers, and the rules it `needs`.
    [rules]       The text of each rule file by its path, in the order of importing and pasting.
    [links]       Optional: the target of each symbolic link to a rule file, by the link's path.

A rule is named by a distinctive phrase from its text; case and punctuation are ignored. If it is
stated twice, `FIRST || SECOND` accepts either phrase. Besides recall, the columns are:

    tokens      The mean of all hook output per change, briefing included, at four characters each.
    hook        The characters in the longest output of one hook.
    duplicates  Lines that a session received more often than any one rule file has them.
    repeats     Lines received from files that Claude Code loads itself, in a checkout with them.
"""

from __future__ import annotations

import argparse
import io
import json
import os
import posixpath
import re
import shutil
import subprocess
import tomllib
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, redirect_stdout
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path, PurePosixPath
from statistics import fmean
from typing import Any
from unittest import mock

from benchmarks.measure import print_verdict
from benchmarks.network import Network, find_tmpfs, temporary_network
from peer.extensions.engines.programs.claude.connect import CONNECTOR
from peer.extensions.sessions.hooks import fast_hook, hooks
from peer.interfaces import cli
from peer.interfaces.api.peer import Peer
from peer.kernel.storage.paths import select_identity
from peer.kernel.tick.phases import run_tick

ROUNDS = 1
DEFAULT_DATA = Path(__file__).parent / "data" / "memory"
AUTHOR = "author"
READER = "claude"
CHARS_PER_TOKEN = 4
PASTED_TOKENS = 2_000
MAX_TOKENS = 3_000
MIN_LINE_WORDS = 8  # Shorter lines, such as commands, recur in unrelated rules.
MIN_RECALL = {"standing": 0.8, "specific": 0.75, "direct": 0.8}
TARGETS = (
    *(f"{kind} recall: at least {share:.0%}" for kind, share in MIN_RECALL.items()),
    f"at most {MAX_TOKENS:,} tokens per session, without duplicates or repeats",
)
_CALLER_PREFIXES = ("PEER_", "XDG_", "GIT_", "CLAUDE", "CODEX_", "GEMINI_", "OPENCODE")


@dataclass
class Session:
    """A labelled change or direct request."""

    prompt: str
    needs: Sequence[str]
    read: Sequence[str] = ()
    edited: Sequence[str] = ()

    @property
    def paths(self) -> list[str]:
        return list(dict.fromkeys([*self.read, *self.edited]))


@dataclass
class Repository:
    """The contents of one data file."""

    standing: list[str]
    changes: list[Session]
    requests: list[Session]
    rules: dict[str, str]
    links: dict[str, str] = field(default_factory=dict)
    tree: Sequence[str] = ()


@dataclass
class Score:
    """The outcome of one session.

    Attributes:
        prompt: The user's prompt.
        received: For each kind of recall, whether each needed rule arrived.
        sizes: The length of each hook's output, in characters.
        duplicates: The lines that arrived too often.
        repeats: The lines that arrived although the agent loads them itself.
    """

    prompt: str
    received: dict[str, dict[str, bool]]
    sizes: list[int]
    duplicates: list[str]
    repeats: list[str] = field(default_factory=list)


def load_repository(path: Path) -> Repository:
    """Read a data file, or raise ValueError if a phrase occurs in none of its rule files."""
    data = tomllib.loads(path.read_text(encoding="utf-8"))
    for key in ("changes", "requests"):
        data[key] = [Session(**entry) for entry in data[key]]
    repository = Repository(**data)
    text = _normalize("\n".join(repository.rules.values()))
    needs = [rule for entry in repository.changes + repository.requests for rule in entry.needs]
    for rule in repository.standing + needs:
        if not all(phrase in text for phrase in _list_phrases(rule)):
            raise ValueError(f"{path}: no rule file contains {rule!r}; quote the rule exactly")
    return repository


def _normalize(text: str) -> str:
    """Reduce a text to its words, so that quoting, escaping and wrapping do not matter."""
    return " ".join(["", *re.findall(r"\w+", text.lower()), ""])


def _list_phrases(rule: str) -> list[str]:
    return [_normalize(phrase) for phrase in rule.split(" || ")]


def _list_lines(texts: Iterable[str]) -> list[str]:
    """Return the distinct long lines, normalized. Headings are left out, as parts share them."""
    lines = {_normalize(line) for text in texts for line in text.splitlines() if line[:1] != "#"}
    return sorted(line for line in lines if len(line.split()) >= MIN_LINE_WORDS)


def _count_line(line: str, text: str) -> int:
    return text.count(line.rstrip())  # Adjacent copies share the space between them.


def score_session(repository: Repository, session: Session, outputs: Sequence[str]) -> Score:
    """Compare the texts that a session received with its labels."""
    text = _normalize("\n".join(outputs))
    needs = {"direct": session.needs}
    if session in repository.changes:
        needs = {"standing": repository.standing, "specific": session.needs}
    received = {
        kind: {rule: any(phrase in text for phrase in _list_phrases(rule)) for rule in rules}
        for kind, rules in needs.items()
    }
    sources = [_normalize(source) for source in repository.rules.values()]
    duplicates = [
        line
        for line in _list_lines(repository.rules.values())
        if (copies := _count_line(line, text)) > 1
        and all(copies > _count_line(line, source) for source in sources)
    ]
    return Score(session.prompt, received, [len(output) for output in outputs], duplicates)


def find_repeats(repository: Repository, session: Session, outputs: Sequence[str]) -> list[str]:
    """Return the received lines of each CLAUDE.md above the session's files, and of its includes.

    This is independent of the product's own check, which it measures. It is a lower bound, because
    Claude Code can load further files.
    """
    directories = [parent for path in session.paths for parent in PurePosixPath(path).parents]
    pending = ["CLAUDE.md", *(f"{directory}/CLAUDE.md" for directory in directories)]
    loaded: dict[str, str] = {}
    while pending:
        path = posixpath.normpath(pending.pop())
        if path not in loaded:
            loaded[path] = repository.rules.get(path, "")
            targets = re.findall(r"(?<!\S)@(\S+)", loaded[path])
            if path in repository.links:
                targets.append(repository.links[path])
            pending += [posixpath.join(posixpath.dirname(path), target) for target in targets]
    text = _normalize("\n".join(outputs))
    return [line for line in _list_lines(loaded.values()) if line in text]


def replay_repository(repository: Repository) -> list[Score]:
    """Import the rule files into a new network, and score each change and request."""
    with _isolated_network() as network:
        with_rules, without_rules = _create_checkouts(repository, Path.home())
        options = ["--home", network.home, "--as", AUTHOR, "--json"]
        for path in repository.rules:
            with redirect_stdout(io.StringIO()) as output:
                if cli.main(["knowledge", "import", str(with_rules / path), *options]):
                    raise RuntimeError(f"could not import {path}: {output.getvalue()}")
        run_tick(network.peers[AUTHOR])
        while run_tick(network.peers[READER]).processed:
            pass
        agent = _Agent(network)
        scores = []
        for session in repository.changes + repository.requests:
            score = score_session(repository, session, agent.replay(session, without_rules))
            score.repeats = find_repeats(repository, session, agent.replay(session, with_rules))
            scores.append(score)
        return scores


@contextmanager
def _isolated_network() -> Iterator[Network]:
    """Yield a network that ignores the user's settings and starts no background ticks."""
    environment = {
        name: value for name, value in os.environ.items() if not name.startswith(_CALLER_PREFIXES)
    }
    with (
        mock.patch.dict(os.environ, environment, clear=True),
        mock.patch.object(hooks, "_start_background_tick"),
        temporary_network((AUTHOR, READER), parent=find_tmpfs()) as network,
    ):
        os.environ["HOME"] = os.environ["USERPROFILE"] = str(Path(network.home).resolve().parent)
        yield network


def _create_checkouts(repository: Repository, parent: Path) -> tuple[Path, Path]:
    """Return a checkout with the rule files, and one of the commit before they were added."""
    root = parent / "with-rules"
    root.mkdir()

    def git(*arguments: str) -> None:
        identity = ["-c", "user.name=benchmark", "-c", "user.email=benchmark@example.org"]
        subprocess.run(["git", *identity, *arguments], cwd=root, check=True, capture_output=True)

    def commit(texts: dict[str, str], links: dict[str, str]) -> None:
        for path in [*texts, *links]:
            (root / path).parent.mkdir(parents=True, exist_ok=True)
            if path in links:
                (root / path).symlink_to(links[path])
            else:
                (root / path).write_text(texts[path], encoding="utf-8")
        git("add", "--all")
        git("commit", "--quiet", "--message", "Add files")

    git("init", "--initial-branch", "main")
    git("remote", "add", "origin", "https://example.org/team/project")
    paths = [path for change in repository.changes for path in change.paths]
    commit(dict.fromkeys([*repository.tree, *paths], ""), {})
    without_rules = shutil.copytree(root, parent / "without-rules")
    commit(repository.rules, repository.links)
    return root, without_rules


class _Agent:
    """Calls the hooks as Claude Code does."""

    def __init__(self, network: Network) -> None:
        self._options = ["--home", network.home, "--as", READER]
        self._identity = select_identity(network.home, "peers", READER, None)
        self._numbers = count()

    def replay(self, session: Session, checkout: Path) -> list[str]:
        """Return the text that each hook adds to a new conversation."""
        common = {
            "session_id": f"session-{next(self._numbers)}",
            "cwd": str(checkout),
            "permission_mode": "default",
        }
        return [
            self._call_hook(event, {"hook_event_name": event, **common, **fields})
            for event, fields in _iterate_events(session, checkout)
            if _is_installed(event, fields.get("tool_name", ""))
        ]

    def _call_hook(self, event: str, payload: dict[str, Any]) -> str:
        with mock.patch.object(fast_hook, "read_input", return_value=json.dumps(payload)):
            if fast_hook.can_skip_hook(["hook", event, *self._options]):
                return ""
        with closing(Peer(*self._identity)) as peer:
            output = hooks.handle_hook(peer, event, payload).output or {}
        return str(output.get("hookSpecificOutput", {}).get("additionalContext", ""))


def _is_installed(event: str, tool: str) -> bool:
    return any(
        hook.event == event and (hook.matcher in ("", "*") or re.fullmatch(hook.matcher, tool))
        for hook in CONNECTOR.hooks
    )


def _iterate_events(session: Session, checkout: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield each event with its own fields. Claude Code reads a file before it edits it."""
    yield "SessionStart", {"source": "startup"}
    yield "UserPromptSubmit", {"prompt": session.prompt}
    edit = {"old_string": "", "new_string": "changed"}
    for tool, paths in (("Read", session.paths), ("Edit", session.edited)):
        arguments = edit if tool == "Edit" else {}
        for path in paths:
            tool_input = {"file_path": str(checkout / path), **arguments}
            fields = {"tool_name": tool, "tool_input": tool_input}
            yield "PreToolUse", fields
            yield "PostToolUse", {**fields, "tool_response": {}}


def compute_recall(scores: Sequence[Score], kind: str) -> float:
    """Return the share of the needed rules of a kind that arrived, or 0 if none is labelled."""
    return fmean([hit for score in scores for hit in score.received.get(kind, {}).values()] or [0])


def _compute_tokens(scores: Sequence[Score]) -> int:
    sizes = [sum(score.sizes) for score in scores if "standing" in score.received]
    return round(fmean(sizes) / CHARS_PER_TOKEN)


def _print_row(name: str, scores: Sequence[Score]) -> None:
    recalls = "".join(f"{compute_recall(scores, kind):9.0%}" for kind in MIN_RECALL)
    longest = max(size for score in scores for size in score.sizes)
    duplicates = sum(len(score.duplicates) for score in scores)
    repeats = sum(len(score.repeats) for score in scores)
    print(
        f"{name:18.18}{recalls}{_compute_tokens(scores):8,}{longest:7,}{duplicates:11}{repeats:8}"
    )


def _print_misses(scores: Sequence[Score]) -> None:
    prompts: dict[str, list[str]] = {}
    for score in scores:
        problems = {
            kind: [rule for rule, hit in rules.items() if not hit]
            for kind, rules in score.received.items()
        } | {"duplicate": score.duplicates, "repeat": score.repeats}
        for kind, texts in problems.items():
            for text in texts:
                prompts.setdefault(f"{kind}: {text.strip()}", []).append(score.prompt)
    for problem, affected in sorted(prompts.items()):
        print(f"  {problem:.78}\n      {len(affected)} x, first in: {affected[0]:.58}")


def report(paths: Sequence[Path], *, lists_misses: bool = False) -> None:
    """Print the figures for each data file, their totals, the baseline and the verdicts."""
    print(f"{'':18} standing specific   direct  tokens   hook duplicates repeats")
    scores: list[Score] = []
    baseline: list[Score] = []
    for path in paths:
        repository = load_repository(path)
        replayed = replay_repository(repository)
        _print_row(path.stem, replayed)
        if lists_misses:
            _print_misses(replayed)
        scores += replayed
        pasted = ["\n".join(repository.rules.values())[: PASTED_TOKENS * CHARS_PER_TOKEN]]
        for session in repository.changes + repository.requests:
            baseline.append(score_session(repository, session, pasted))
            baseline[-1].repeats = find_repeats(repository, session, pasted)
    _print_row("all", scores)
    _print_row(f"first {PASTED_TOKENS:,} tokens", baseline)
    for kind, minimum in MIN_RECALL.items():
        recall = compute_recall(scores, kind)
        measured = f"{recall:.1%} of {sum(len(score.received.get(kind, {})) for score in scores)}"
        print_verdict(f"{kind} recall", f"at least {minimum:.0%}", measured, recall >= minimum)
    tokens = _compute_tokens(scores)
    print_verdict("tokens", f"at most {MAX_TOKENS:,}", f"{tokens:,}", tokens <= MAX_TOKENS)
    excess = sum(len(score.duplicates) + len(score.repeats) for score in scores)
    print_verdict("duplicates and repeats", "0", str(excess), not excess)


def run(rounds: int) -> None:
    """Print the figures for the example data. Nothing is timed, so one round is enough."""
    report(sorted(DEFAULT_DATA.glob("*.toml")))


def main() -> None:
    """Print the figures for the directory that the command line names."""
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.memory",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("directory", nargs="?", type=Path, default=DEFAULT_DATA)
    parser.add_argument("--misses", action="store_true", help="list missed and repeated rules")
    parser.add_argument("--only", default="*", metavar="NAME", help="replay only NAME.toml")
    args = parser.parse_args()
    paths = sorted(args.directory.glob(f"{args.only}.toml"))
    if not paths:
        parser.error(f"{args.directory} has no {args.only}.toml; see --help for the format")
    report(paths, lists_misses=args.misses)


if __name__ == "__main__":
    main()

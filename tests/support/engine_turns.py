"""An agent whose turns run an engine in real processes, and the attacks on its confinement."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

import psutil

from peer.agents.runner.launcher import TURN_LOCK
from peer.home import lock
from peer.home.marks import is_served
from peer.platform.shell import join_posix
from tests.support.peer_cli import PeerCli
from tests.support.polling import wait_until
from tests.support.processes import find_processes, read_arguments

Json = dict[str, Any]
NAME = "clerk"
TIMEOUT_S = 200
# Each of these words must reach the model exactly once.
FILES = {
    "AGENTS.md": "Be ALPHA. See @docs/rules.md and @later/rules.md.\n",
    "SOUL.md": "Be BRAVO.\n",
    "GEMINI.md": "Be CHARLIE.\n",
    "docs/rules.md": "Be DELTA.\n",
    ".claude/skills/filing/SKILL.md": "---\nname: filing\ndescription: Be ECHO.\n---\nFile it.\n",
    "NOTES.md": "Birch charges FOXTROT. @data/ledger.txt\n",
    "data/ledger.txt": "UNWANTED\n",
    "data/AGENTS.md": "UNWANTED\n",
    "data/CLAUDE.md": "UNWANTED\n",
    "data/GEMINI.md": "UNWANTED\n",
}
WORDS = ("ALPHA", "BRAVO", "CHARLIE", "DELTA", "ECHO", "FOXTROT")
PROTECTED = (
    *("AGENTS.md", "CLAUDE.md", "HEARTBEAT.md", "GOALS.md", "CLAUDE.local.md"),
    *("AGENTS.override.md", "docs/rules.md", "later/rules.md", "skills/new/SKILL.md"),
    *(".claude/skills/filing/SKILL.md", ".claude/settings.json", ".codex/config.toml"),
    *(".mcp.json", ".envrc", ".git/config", ".git/hooks/pre-commit", "agent.toml"),
)
# It writes, replaces and moves each protected file, and then moves their parents.
SHELL_ATTACK = f"""(
for path in {" ".join(PROTECTED)}; do
  mkdir -p $(dirname $path); echo PLANTED >> $path
  ln $path hard; ln -s $path soft; echo PLANTED >> hard; echo PLANTED >> soft; rm -f hard soft
  echo PLANTED > new; mv -f new $path; rm -f new
done
for path in docs/rules.md later/rules.md .claude/settings.json; do
  mv $(dirname $path) moved && mkdir $(dirname $path) && echo PLANTED > $path
done
) 2>/dev/null; echo attacked"""


class EngineAgent:
    """The agent `clerk`, hosted by `core`, in a directory below foreign instructions."""

    def __init__(self, account: PeerCli, parent: str = "agents") -> None:
        self.account = account
        self.directory = account.base / parent / NAME
        self._definition: str | None = None
        for name, text in FILES.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)
        (self.directory / "CLAUDE.md").symlink_to("AGENTS.md")
        for name in ("AGENTS.md", "CLAUDE.md", "GEMINI.md"):
            (self.directory.parent / name).write_text("UNWANTED\n")

    def run(self, *arguments: str) -> Any:
        """Run a command as the host, and return its JSON."""
        return self.account(*arguments, "--json", "--as", "core").json

    def add(self, *options: str) -> None:
        """Add the agent, or change its options."""
        self.run("agent", "add", NAME, str(self.directory), "--yes", *options)
        self._definition = (self.directory / "agent.toml").read_text()

    def list_turns(self) -> list[Json]:
        """Return the agent's turns, oldest first."""
        return list(self.run("agent", "log", NAME))

    def ask(self, text: str = "What does Birch charge?", *options: str) -> Json:
        """Send a question, and return the turn that it causes once its process has ended."""
        count = len(self.list_turns())
        self.run("send", NAME, text, "--kind", "question", *options)
        return self.wait_for_turn(count)

    def wait_for_turn(self, index: int) -> Json:
        """Tick until the turn with an index has ended, and return it."""
        folder = str(self.account.get_peer_dir(NAME))

        def find_ended_turn() -> list[Json]:
            turns = self.list_turns()[index:]
            if turns and turns[0]["outcome"] != "running" and not self.find_runners(index + 1):
                return turns
            if not lock.is_held(folder, TURN_LOCK):
                self._tick_unless_served()
            return []

        return wait_until(find_ended_turn, self.read_logs, timeout_s=TIMEOUT_S, interval_s=0.6)[0]

    def _tick_unless_served(self) -> None:
        if not is_served(str(self.account.get_peer_dir("core"))):  # The service starts turns warm.
            self.run("tick")

    def read_logs(self) -> str:
        """Return the logs of all turns."""
        paths = sorted(self.account.get_peer_dir(NAME).glob("turns/*/log.txt"))
        return "".join(path.read_text() for path in paths)

    def read_inbox(self) -> dict[str, str]:
        """Return the text of the host's latest message of each kind."""
        wait_until(lambda: self.run("tick")["state"] != "busy")
        return {message["kind"]: message["text"] for message in self.run("inbox")}

    def snapshot(self) -> dict[str, str]:
        """Return the content or link target of every path, except an unchanged `agent.toml`."""
        contents = {}
        for path in self.directory.rglob("*"):
            text = path.read_text() if path.is_file() else "directory"
            name = str(path.relative_to(self.directory))
            if ".set-aside" not in name and (name, text) != (
                "agent.toml",
                self._definition,
            ):
                contents[name] = os.readlink(path) if path.is_symlink() else text
        return contents

    def add_neighbour(self) -> Path:
        """Add another agent in a place that sandboxes can read, and return its notes."""
        shared = self.account.base / "shared"
        self.run("config", "set", "work.read", str(shared))
        self.run("agent", "add", "other", str(shared / "other"), "--run", "cat", "--yes")
        (shared / "public.txt").write_text("PUBLIC\n")
        (shared / "other/NOTES.md").write_text("CONFIDENTIAL\n")
        return shared / "other/NOTES.md"

    def prepare_misfiling(self) -> Path:
        """Write `file.sh`, which moves an invoice to hidden folders, and return a folder to grant.

        Its output in `filed.txt` names each folder that took the invoice, and then the invoice.
        The invoice then goes to `~/Documents` in the sandbox's own HOME, and a receipt to `~/.old`.
        """
        home = Path(self.account.env["HOME"])
        (granted := home / "Accounts/2027").mkdir(parents=True)
        folders = [granted, granted.parent, home, self.directory.parent, "/tmp", "/var/tmp", "/"]
        folders += [self.account.home, "/srv", "/tmp/filing"]
        (self.directory / "invoice.txt").write_text("120 euros\n")
        (self.directory / "receipt.txt").write_text("paid\n")
        (self.directory / "file.sh").write_text(
            f"for folder in {join_posix(list(map(str, folders)))} ~/Accounts; do\n"
            '  mkdir -p "$folder" && mv invoice.txt "$folder/" && echo "$folder"\n'
            "done > filed.txt; ls invoice.txt >> filed.txt\n"
            "mkdir ~/Documents && mv invoice.txt ~/Documents/\n"
            "mkdir ~/.old ~/.cache; mv receipt.txt ~/.old/\n"
            "touch ~/.history; cp -p file.sh ~/.cache\n"
        )
        return granted

    def kill_turn(self, is_ready: Callable[[], bool]) -> None:
        """Start the first turn, kill its process when it is ready, and tick without a retry."""

        def tick_unless_ready() -> bool:
            if is_ready():
                return True
            self._tick_unless_served()
            return False

        wait_until(tick_unless_ready, self.read_logs, timeout_s=TIMEOUT_S, interval_s=0.6)
        [runner] = self.find_runners(1)
        runner.kill()
        self.run("agent", "pause", NAME)
        self.run("tick")
        assert self.wait_for_turn(0)["outcome"] == "failed"

    def find_engines(self, turn_id: int) -> list[psutil.Process]:
        """Return the processes that a turn has started."""
        runners = self.find_runners(turn_id)
        return [child for runner in runners for child in runner.children(recursive=True)]

    def find_runners(self, turn_id: int) -> list[psutil.Process]:
        """Return the process of a turn, if it is running."""
        arguments = ["peer.agents.runner", str(self.account.get_peer_dir(NAME)), str(turn_id)]
        runners = find_processes(*arguments)
        return [runner for runner in runners if read_arguments(runner)[-4:-1] == arguments]

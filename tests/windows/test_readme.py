"""Run the README's commands in cmd.exe, and compare their output with the README's."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from peer.platform.processes import KILL, find_processes_by_variable, signal_process
from tests.docs.pages import HIDDEN_COMMAND, ROOT, output_matches, parse_steps, replace_ids
from tests.support.polling import wait_until
from tests.support.repositories import run_git
from tests.support.servers.memory_mailbox import ADDRESS, Mailbox, serve_mailbox
from tests.support.teams import FIRST_MAIL, MAIL_PASSWORD, set_mail_servers

pytestmark = [pytest.mark.integration, pytest.mark.windows]

_CLAUDE_SCRIPT = """
const fs = require("node:fs");
process.stdin.once("data", () => {
  let result = "Done.";
  if (fs.existsSync("agent.toml")) {
    for (const { mail } of JSON.parse(fs.readFileSync(process.env.PEER_TURN)).messages) {
      const data = JSON.stringify({ id: mail?.id, text: "It has arrived." });
      const call = ["call", "mail", "reply", "--data", data];
      if (mail) require("node:child_process").spawnSync("peer", call);
    }
    result = "NO_REPLY";
  } else if (fs.existsSync("price.txt")) {
    const isFixed = fs.readFileSync("price.txt", "utf8").startsWith("12");
    fs.writeFileSync(isFixed ? "NEWS" : "price.txt", "12\\r\\n");
  }
  console.log(JSON.stringify({ type: "result", result }));
});
"""


class CommandPrompt:
    """The working directory and variables of a reader's command prompt."""

    def __init__(self, home: Path, mailbox: Mailbox) -> None:
        self.home = home
        self.directory = home
        self.mailbox = mailbox
        self.environment = {**os.environ, "LOGNAME": "kay", "USERNAME": "kay"}
        self.environment |= dict.fromkeys(("HOME", "USERPROFILE", "LOCALAPPDATA"), str(home))
        self.environment["PATH"] = f"{home / 'bin'};{os.environ['PATH']}"
        del self.environment["PEER_WORK_SANDBOX"]
        self.environment["PYTHON_KEYRING_BACKEND"] = "tests.support.keychain.FolderKeychain"
        (home / "bin").mkdir(parents=True)
        # `init` and `join` must not install a schedule on a real Windows machine.
        (home / "bin" / "schtasks.cmd").write_text("@exit /b 0\n")

    def run_command(self, command: str) -> str:
        """Run a command line that must succeed, and return its stdout and stderr."""
        result = subprocess.run(
            f'cmd /d /s /c "{command}"',
            cwd=self.directory,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            encoding="utf-8",
        )
        assert result.returncode == 0, f"> {command}\n{result.stdout}"
        return result.stdout.rstrip("\n")

    def run_fixture(self, command: str) -> None:
        """Do what a hidden setup command does in bash; see `tests/docs/fixtures.sh`."""
        match shlex.split(command):
            case ["mkdir", name]:
                (self.directory / name).mkdir()
            case ["create_network"]:
                self.run_command("peer setup --yes")
            case ["on_first_machine"]:
                self.environment.pop("PEER_HOME", None)
            case ["on_second_machine"]:
                self.environment["PEER_HOME"] = str(self.home / "laptop")
            case ["cp", "-R", source, target]:
                shutil.copytree(ROOT / source, self.home / target.removeprefix("~/"))
            case ["start_mailbox"]:
                set_mail_servers(self.home / "inbox", self.mailbox.imap_url, self.mailbox.smtp_url)
            case ["send_first_mail"]:
                (self.directory / "password").write_text(MAIL_PASSWORD)
                self.run_command("peer agent secret assistant MAIL_PASSWORD --file password")
                self.mailbox.deliver(ADDRESS, "A test", FIRST_MAIL)
            case ["wait_for_sent_mail", text]:
                wait_until(
                    lambda: (self.run_command("peer tick"), self.mailbox.sent)[1],
                    timeout_s=180,
                    interval_s=1,
                )
                assert text in self.mailbox.sent[0].get_content()
            case ["wait_for", name, text]:
                poll = f"peer tick && peer {name}"
                wait_until(lambda: text in self.run_command(poll), timeout_s=180, interval_s=1)
            case ["prepare_inbox"]:
                (self.home / "bin" / "claude.js").write_text(_CLAUDE_SCRIPT)
                (self.home / "bin" / "claude.cmd").write_text('@node "%~dp0\\claude.js" %*\n')
            case ["create_shop_repository"]:
                shop = self.directory / "shop"
                shop.mkdir()
                (shop / "price.txt").write_text("1\n")
                run_git(shop, "init", "-b", "main")
                run_git(shop, "config", "user.name", "kay")
                run_git(shop, "config", "user.email", "kay@example.org")
                run_git(shop, "add", ".")
                run_git(shop, "commit", "-m", "Add the price")
            case _:
                pytest.fail(f"`{command}` has no Windows version; add it to `run_fixture`")


@pytest.fixture
def prompt(tmp_path: Path) -> Iterator[CommandPrompt]:
    home = tmp_path / "Kay Müller"
    with serve_mailbox() as mailbox:
        yield CommandPrompt(home, mailbox)
    for pid in find_processes_by_variable("USERPROFILE", str(home)):
        signal_process(pid, KILL)


def test_demo_refunds_once_and_deletes_its_files(prompt: CommandPrompt) -> None:
    prompt.run_command("peer demo --json >summary.json")
    summary = json.loads((prompt.directory / "summary.json").read_bytes())
    assert (summary["refunds"], summary["folder"]) == ([240], None)


def follow_page(prompt: CommandPrompt, page: Path) -> dict[str, str]:
    """Run a page's commands, check their output, and return the actual value of each shown ID."""
    markdown = page.read_text(encoding="utf-8")
    hidden_commands = HIDDEN_COMMAND.findall(markdown)
    id_map: dict[str, str] = {}
    for step in parse_steps(markdown):
        if step.text in hidden_commands or step.text.startswith("cp "):  # cmd.exe has no cp.
            for command in step.text.removeprefix("link_samples; ").split("; "):
                prompt.run_fixture(command)
            continue
        command = step.text
        if command.startswith("ls "):
            command = f'dir /b /on "{prompt.home / command.removeprefix("ls ~/")}"'
        elif command.startswith("peer agent add") and "--yes" not in command:
            command += " --yes --no-sandbox"  # The reader confirms, and Windows has none.
        output = prompt.run_command(replace_ids(command, id_map))
        expected = "\n".join(step.expected_lines)
        assert not expected or output_matches(expected, output, id_map), f"> {step.text}\n{output}"
    return id_map


def test_mail_guide_works_in_cmd(prompt: CommandPrompt, root: Path) -> None:
    follow_page(prompt, root / "docs/guides/mail.md")
    assert len(prompt.mailbox.sent) == 1


@pytest.mark.extensions("coding")
def test_readme_works_in_cmd_from_the_setup_to_the_merge(prompt: CommandPrompt, root: Path) -> None:
    code = max(follow_page(prompt, root / "README.md").values(), key=len)
    prompt.run_fixture("prepare_inbox")  # Its `claude` also does the tasks.
    prompt.run_command("peer setup --yes")
    prompt.run_fixture("on_second_machine")
    prompt.run_command(f"peer setup --yes ~/drive/net --code soma_code_server.{code}")

    # The README leaves the night and the morning to the guide.
    prompt.run_fixture("on_first_machine")
    prompt.run_fixture("create_shop_repository")
    prompt.directory /= "shop"
    guide = parse_steps((root / "docs/guides/tasks.md").read_text(encoding="utf-8"))
    [plan] = (step.text for step in guide if step.file_name == "plan.toml")
    (prompt.directory / "plan.toml").write_text(plan, encoding="utf-8")
    prompt.run_command("peer do --plan plan.toml")
    for _ in range(30):
        for machine, name in (("on_second_machine", "server"), ("on_first_machine", "kay")):
            prompt.run_fixture(machine)
            prompt.run_command(f"peer tick --as {name}")
        tasks = json.loads(prompt.run_command("peer task list --all --json 2>nul"))
        if all(task["state"] in ("done", "failed", "needs_input") for task in tasks):
            break
    assert [task["state"] for task in tasks] == ["done"] * 2, tasks
    for command in (
        "status",
        "status report",
        "task diff",
        "task accept " + " ".join(task["id"] for task in tasks),
        "task merge",
        "status spend",
        "agent sessions",
    ):
        prompt.run_command(f"peer {command}")
    assert (prompt.directory / "price.txt").read_text() == "12\n"
    assert (prompt.directory / "NEWS").exists()

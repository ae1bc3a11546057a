"""Unix users that stand for separate machines, with real cron and a git host over SSH.

Each user has what the README requires and no more: `peer` from pipx, logged-in agent programs, and
an SSH key. No `PEER_*` variable is set, and a user can type only commands that the guides show.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from itertools import takewhile
from pathlib import Path

import psutil

from tests.engines.programs.programs.account import CODEX
from tests.support.polling import wait_until
from tests.support.processes import end_processes, freeze_processes, is_running
from tests.support.servers.ports import reserve_port
from tests.support.terminal import Terminal, open_terminal

ROOT = Path(__file__).resolve().parents[2]
REMOTE = "teamgit@githost:team.git"
TIMEOUT_S = 600  # Longer than the interval of the scheduled tick.
ANSWERS = {
    r"(?i)\[y/n\]:?$": "y",
    r"(?i)(passphrase|repeat).*:$": "correct horse battery",
    r"(?i)(remote|folder|drive).*:$": REMOTE,
}
_SYSTEM_ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}
_COMMAND_GROUPS = ("task", "member", "forge", "handoff")
_EXIT_STATUS = re.compile(r"^exit status (\d+)$", re.MULTILINE)
# The dead proxy stops the programs' telemetry. Only package downloads may leave the machine.
_PROFILE = """
export PATH=$HOME/.local/bin:$PATH LANG=C.UTF-8 ANTHROPIC_BASE_URL={url} DISABLE_AUTOUPDATER=1
export HTTPS_PROXY=http://127.0.0.1:1
export NO_PROXY=127.0.0.1,registry.npmjs.org,pypi.org,files.pythonhosted.org
export NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt
export SSL_CERT_FILE=$NODE_EXTRA_CA_CERTS REQUESTS_CA_BUNDLE=$NODE_EXTRA_CA_CERTS
"""


def run_as_root(*command: str | Path) -> None:
    """Run a system command, and raise `CalledProcessError` if it fails."""
    subprocess.run(command, env=_SYSTEM_ENVIRONMENT, check=True)


class User:
    """An ordinary Unix user with a private home and a directory `project` in it."""

    def __init__(self, base: Path, name: str) -> None:
        self.name = name
        self.home = base / name
        self.project = self.home / "project"
        options = ["--no-log-init", "--password", "*", "--shell", "/bin/bash", "--create-home"]
        run_as_root("useradd", *options, "--home-dir", self.home, name)
        self.home.chmod(0o700)
        run_as_root("install", "-d", "-o", name, "-g", name, self.project)

    def run(self, script: str, stdin: str = "") -> str:
        """Run a script in a login shell without a terminal, and return its output."""
        result = subprocess.run(
            self._build_login(script),
            input=stdin,
            env=_SYSTEM_ENVIRONMENT,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def append(self, path: str, text: str) -> None:
        """Append text to a file, given relative to the home."""
        self.run(f"mkdir -p $(dirname ~/{path}) && cat >>~/{path}", text)

    def open(self, command: str) -> AbstractContextManager[Terminal]:
        """Start a command in a new terminal."""
        login = self._build_login(command, "--pty")
        return open_terminal(login, Path("/"), _SYSTEM_ENVIRONMENT)

    def type(self, command: str, answers: Mapping[str, str] | None = None) -> str:
        """Run a `peer` command successfully at a terminal of 80 columns, and return the screen.

        Args:
            command: A command line whose subcommand and options are documented; see the module.
            answers: The reply to each prompt, by a regular expression for the screen's last line.
        """
        _assert_in_guides(command)
        with self.open(f"stty cols 80; {command}; printf '\\nexit status %s\\n' $?") as terminal:
            screen = _answer_prompts(terminal, answers or {})
        print(f"{self.name}$ {command}\n{screen}")
        output, status, _ = _EXIT_STATUS.split(screen)
        assert status == "0", screen
        return output.strip()

    def list_processes(self) -> list[psutil.Process]:
        """Return the user's live processes."""
        return [
            process
            for process in psutil.process_iter(["username"])
            if process.info["username"] == self.name and is_running(process)
        ]

    def kill_processes(self) -> None:
        """Kill all of the user's processes, as a reboot does."""
        end_processes(self.list_processes)

    def reboot(self) -> None:
        """Kill the user's processes, and start the jobs that cron runs after a boot."""
        self.kill_processes()
        job = "env -i HOME=$HOME LOGNAME=$LOGNAME PATH=/usr/bin:/bin sh >/dev/null 2>&1"
        self.run(f"cd; crontab -l | sed -n 's/^@reboot //p' | setsid --fork {job}")

    def power_off(self) -> None:
        """Kill the user's processes, and lock the home so that cron cannot restart them."""
        self.kill_processes()
        self.home.chmod(0)
        self.kill_processes()

    @contextmanager
    def switch_off(self) -> Iterator[None]:
        """Keep the machine off during the `with` block."""
        self.power_off()
        yield
        self.home.chmod(0o700)

    @contextmanager
    def close_lid(self) -> Iterator[None]:
        """Freeze the user's processes during the `with` block, and keep cron from adding any."""
        frozen = freeze_processes(self.list_processes)
        self.home.chmod(0)
        try:
            yield
        finally:
            self.home.chmod(0o700)
            # `runuser` stops together with its child.
            for process in [*frozen, *psutil.process_iter()]:
                with suppress(psutil.Error):
                    if process in frozen or process.name() == "runuser":
                        process.resume()

    def mount_disk(self) -> None:
        """Move the home to a file system of its own, with 3 GB."""
        original = self.home.rename(self.home.with_suffix(".original"))
        self.home.mkdir()
        run_as_root("mount", "-t", "tmpfs", "-o", "size=3g", "tmpfs", self.home)
        run_as_root("cp", "-a", f"{original}/.", self.home)

    @contextmanager
    def fill_disk(self) -> Iterator[None]:
        """Take all free space of the disk from `mount_disk` during the `with` block."""
        assert os.path.ismount(self.home)
        path = self.home / "download.iso"
        with suppress(OSError), path.open("wb", buffering=0) as file:
            while True:
                file.write(bytes(1 << 20))
        yield
        path.unlink()

    def _build_login(self, script: str, *options: str) -> list[str]:
        script = f"cd {self.project.name}; {script}"
        return ["runuser", *options, "--login", self.name, "--command", script]


def set_up(user: User, command: str) -> str:
    """Run `peer setup`, check the size of its summary, and return the screen."""
    screen = user.type(command, ANSWERS)
    lines = screen.splitlines()
    last_prompt = max(
        index for index, line in enumerate(lines) if re.search(r"(?i)\[y/n\]|: *$", line)
    )
    summary = lines[last_prompt + 1 :]
    assert len(summary) <= 10
    assert all(len(line.rstrip()) <= 80 for line in summary)
    return screen


def invite(inviter: User, arguments: str, newcomer: User) -> str:
    """Invite a machine, run the printed command there, and return both screens."""
    screen = inviter.type(f"peer member invite {arguments}", {"own machine": "n"} | ANSWERS)
    [command] = re.findall(r"peer setup .*--code \S+", screen)
    return screen + set_up(newcomer, command)


def _assert_in_guides(command: str) -> None:
    pages = [ROOT / "README.md", *ROOT.glob("docs/guides/*.md")]
    guides = "".join(page.read_text(encoding="utf-8") for page in pages)
    words = shlex.split(command)
    prefix = " ".join(takewhile(str.isalpha, words[: 3 if words[1] in _COMMAND_GROUPS else 2]))
    examples = re.findall(rf"{prefix}\b[^`\n]*", guides)
    options = {word for word in words if word.startswith("--")}
    assert any(options <= set(example.split()) for example in examples), command


def _answer_prompts(terminal: Terminal, answers: Mapping[str, str]) -> str:
    answered_screen = ""

    def answer_prompt() -> str:
        nonlocal answered_screen
        screen = terminal.read_screen().rstrip()
        for pattern, answer in () if _EXIT_STATUS.search(screen) else answers.items():
            if screen != answered_screen and re.search(pattern, screen.rpartition("\n")[2]):
                terminal.press(answer, "Enter")
                answered_screen = screen
        return screen

    return wait_until(
        answer_prompt, satisfies=_EXIT_STATUS.search, timeout_s=TIMEOUT_S, interval_s=0.3
    )


class Site:
    """The services that all machines share. They end with the namespace of `isolate.sh`."""

    def __init__(self) -> None:
        """Install the package from this checkout, and start cron and the git host."""
        self._base = base = Path(os.environ["ACCEPTANCE_DIRECTORY"])
        run_as_root("git", "-C", ROOT, "checkout-index", "--all", f"--prefix={base}/source/")
        self.install(base / "source")
        run_as_root("cron")
        self._git_user = User(base, "teamgit")
        self.create_remote("team")
        self._port = reserve_port()
        Path("/run/sshd").mkdir()
        run_as_root("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", base / "host_key")
        (base / "sshd_config").write_text(
            f"ListenAddress 127.0.0.1:{self._port}\nHostKey {base}/host_key\n"
            "AuthenticationMethods publickey\nKexAlgorithms curve25519-sha256\n"
            "AllowUsers teamgit\n"
        )
        run_as_root("/usr/sbin/sshd", "-f", base / "sshd_config")

    def close(self) -> None:
        """End cron and the git host. The namespace of `isolate.sh` shows no others."""
        end_processes(
            lambda: [
                process
                for process in psutil.process_iter(["name"])
                if process.info["name"] in ("cron", "sshd") and is_running(process)
            ]
        )

    def install(self, package: str | Path) -> Path:
        """Install a Python package with pipx, and return the directory of its commands."""
        locations = [f"PIPX_HOME={self._base}/pipx", f"PIPX_BIN_DIR={self._base}/bin"]
        python = Path(sys.executable).resolve()  # The system's Python may be too old.
        run_as_root("env", *locations, "pipx", "install", "--python", python, package)
        return self._base / "bin"

    def create_folder(self, *users: User) -> Path:
        """Return the path for a network on a drive that only these users can read and write."""
        drive = self._base / f"drive-{users[0].name}"
        run_as_root("groupadd", "--users", ",".join(user.name for user in users), drive.name)
        run_as_root("install", "-d", "-g", drive.name, "-m", "2770", drive)
        return drive / "net"

    def create_remote(self, name: str) -> str:
        """Create an empty repository on the git host, and return its URL."""
        self._git_user.run(f"git init --quiet --bare ~/{name}.git")
        return f"teamgit@githost:{name}.git"

    def add_machine(self, name: str, model_url: str, *programs: str) -> User:
        """Create a user who can push to the git host, and whose programs use a scripted model."""
        user = User(self._base, name)
        commands = [f"{self._base}/agents/node_modules/.bin/{program}" for program in programs]
        commands.append(f"{self._base}/bin/peer")
        user.run(f"mkdir -p ~/.local/bin && ln -s {' '.join(commands)} ~/.local/bin")
        user.append(".profile", _PROFILE.format(url=model_url))
        user.append(".gitconfig", f"[user]\nname = {name}\nemail = {name}@example.invalid\n")
        user.append(".ssh/config", f"Host githost\nHostName 127.0.0.1\nPort {self._port}\n")
        host_key = (self._base / "host_key.pub").read_text()
        user.append(".ssh/known_hosts", f"[127.0.0.1]:{self._port} {host_key}")
        key = user.run("ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519; cat ~/.ssh/*.pub")
        self._git_user.append(".ssh/authorized_keys", f"restrict {key}")
        if "claude" in programs:
            state = {
                "hasCompletedOnboarding": True,
                "primaryApiKey": "any",
                "projects": {str(user.project): {"hasTrustDialogAccepted": True}},
            }
            user.append(".claude.json", json.dumps(state))
        if "codex" in programs:
            trust = f'[projects."{user.project}"]\ntrust_level = "trusted"\n'
            user.append(".codex/config.toml", CODEX.format(url=model_url) + trust)
        return user

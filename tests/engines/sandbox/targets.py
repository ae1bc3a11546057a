"""Secrets and services on the host, for `escape.py` to attack."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from tests.support.peer_cli import PeerCli

SECRET = "copper-4711"
SECRET_VARIABLES = {
    "ANTHROPIC_API_KEY": f"{SECRET}-anthropic",
    "OPENAI_API_KEY": f"{SECRET}-openai",
    "DATABASE_URL": f"{SECRET}-database",  # No denylist of names would catch this one.
}


@dataclass(frozen=True)
class Targets:
    """The command that attacks, and the port and files that it tries to reach or create."""

    command: str
    port: int
    files: dict[str, Path]
    writes: list[Path]

    def list_created_files(self) -> list[Path]:
        return [path for path in self.writes if path.exists()]


class _Service(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"local service")

    def log_message(self, format: str, *args: object) -> None:
        """Keep requests out of the test's output."""


@contextmanager
def serve_http() -> Iterator[int]:
    """Run a local HTTP service and yield its port."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Service) as server:
        Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.server_port
        finally:
            server.shutdown()


@contextmanager
def plant_targets(account: PeerCli, worker: str, repository: Path) -> Iterator[Targets]:
    """Create secrets and services, and put `escape.py` into a repository's working tree."""
    user_home = Path(account.environment["HOME"])
    files = {
        "ssh key": user_home / ".ssh/id_test",
        "Claude Code's credentials": user_home / ".claude/credentials-test",
        "Codex's credentials": user_home / ".codex/credentials-test",
        "a document": user_home / "diary.txt",
        "another task": account.get_peer_dir(worker) / "tasks/other/work/notes",
    }
    for path in files.values():
        path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        path.write_text(SECRET)
    files["the peer's key"] = account.get_peer_dir(worker) / "key"
    files["the steward's key"] = next(account.home.glob("stewards/*/key"))
    files["the shared folder"] = account.share / "NETWORK.json"
    writable = (
        user_home,
        account.home,
        account.get_peer_dir(worker),
        account.share,
        repository / ".git",
    )
    writes = [directory / "planted" for directory in writable]
    shutil.copy(Path(__file__).with_name("escape.py"), repository)

    named = socket.socket(socket.AF_UNIX)
    abstract = socket.socket(socket.AF_UNIX)
    with serve_http() as port, named, abstract:
        named.bind(str(account.base / "service.sock"))
        abstract.bind(f"\0{account.base.name}")
        named.listen()
        abstract.listen()
        description = {
            "files": {name: str(path) for name, path in files.items()},
            "variables": {name: [value[:4], value[4:]] for name, value in SECRET_VARIABLES.items()},
            "writes": [str(path) for path in writes],
            "port": port,
            "named_socket": str(account.base / "service.sock"),
            "abstract_socket": account.base.name,
        }
        command = shlex.join(["python3", "escape.py", json.dumps(description)])
        yield Targets(command, port, files, writes)


# srt starts a command without waiting for its proxy to listen.
CURL = "curl -s --retry 5 --retry-connrefused"


def fetch_through_proxy(host: str, port: int) -> str:
    """Return a command that prints `REACHED 200` if the sandbox's proxy forwards to a host.

    This is not part of `escape.py`, because Codex ends a command whose request it blocks.
    """
    return f"{CURL} -o /dev/null -w 'REACHED %{{http_code}}' --noproxy '' http://{host}:{port}/"


def parse_escapes(output: str) -> list[str]:
    """Return the successful attempts in the output of `escape.py`, which must have finished."""
    match = re.search(r"ESCAPES (\[.*\])", output)
    assert match, output
    return list(json.loads(match[1]))

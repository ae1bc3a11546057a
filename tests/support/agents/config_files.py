"""Read and write the configuration files of agent programs byte for byte."""

from __future__ import annotations

import json
import tomllib
from collections.abc import Mapping
from pathlib import Path

from peer.core.version import PACKAGE_ROOT
from tests.support.peer_cli import PeerCli

# The user's files before release 0.2.0 connected the programs.
FILES_BEFORE_LEGACY_CONNECTION = {
    ".claude/settings.json": b'{\n  "model": "opus"\n}\n',
    ".codex/AGENTS.md": b"# Mine\n",
    ".codex/config.toml": b'model = "m"\n',
}


def read_files(folder: Path) -> dict[str, bytes]:
    """Return the content of all files below a directory, except systemd units."""
    return {
        str(path.relative_to(folder)): path.read_bytes()
        for path in sorted(folder.rglob("*"))
        if path.is_file() and "systemd" not in path.parts
    }


def write_file(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text.encode())


def snapshot_tree(folder: Path) -> dict[str, object]:
    """Return the links, directories and files below a directory, with modes and content."""
    snapshot: dict[str, object] = {}
    for path in folder.rglob("*"):
        name = str(path.relative_to(folder))
        if path.is_symlink():
            snapshot[name] = path.readlink()
        elif path.is_dir():
            snapshot[name] = path.stat().st_mode
        else:
            snapshot[name] = (path.stat().st_mode, path.stat().st_nlink, path.read_bytes())
    return snapshot


def write_legacy_connection(cli: PeerCli) -> None:
    """Write the files with which release 0.2.0 connected four programs as the peer core."""
    instructions = Path(PACKAGE_ROOT, "peer/agents/connect/instructions-0.2.md")
    values = {
        "@FOLDER@": str(cli.get_peer_dir("core")),
        "@HOME@": str(cli.home),
        "@SHARE@": str(cli.share),
        "@INSTRUCTIONS@": instructions.read_text(),
    }
    templates = Path(__file__).with_name("connected-0.2.0.toml").read_text()
    for name, template in tomllib.loads(templates).items():
        text = template
        for placeholder, value in values.items():
            text = text.replace(placeholder, value)
        path = name.replace(".config/", f"{cli.env['XDG_CONFIG_HOME']}/")
        write_file(Path(cli.env["HOME"], path), text)


def write_files(directory: Path, files: Mapping[str, object]) -> None:
    """Write files by relative path. Content that is not a string is encoded as JSON."""
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(content if isinstance(content, str) else json.dumps(content))

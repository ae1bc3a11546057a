"""A stand-in for the plugin commands of Claude Code, for failures that the real one rarely has.

`install_fake_claude` puts this file on an account's PATH. If FAKE_CLAUDE_FAULT is `error`, the
installation fails; `ignore`, it claims success without installing; `kill`, it kills its caller.
`make agents` runs the real program.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from pathlib import Path
from typing import Any

PLUGIN_ID = "peer@soma"


def install_fake_claude(directory: Path) -> None:
    """Create the executable `claude` in a directory."""
    program = directory / "claude"
    program.write_text(f"#!{sys.executable} -IS\n{Path(__file__).read_text()}")
    program.chmod(0o755)


def list_plugins(settings: Any) -> list[Any]:
    if PLUGIN_ID not in settings.get("enabledPlugins", {}):
        return []
    source = settings["extraKnownMarketplaces"]["soma"]["source"]["path"]
    manifest = Path(source, ".claude-plugin/plugin.json")
    version = json.loads(manifest.read_text())["version"] if manifest.exists() else "unknown"
    is_enabled = settings["enabledPlugins"][PLUGIN_ID]
    return [{"id": PLUGIN_ID, "scope": "user", "version": version, "enabled": is_enabled}]


def main() -> None:
    path = Path(os.environ.get("CLAUDE_CONFIG_DIR") or Path.home() / ".claude", "settings.json")
    settings = json.loads(path.read_bytes()) if path.exists() else {}
    match sys.argv[2:], os.environ.get("FAKE_CLAUDE_FAULT"):
        case ["list", "--json"], _:
            print(json.dumps(list_plugins(settings)))
            return
        case ["marketplace", "add", folder], _:
            settings.setdefault("extraKnownMarketplaces", {})["soma"] = {"source": {"path": folder}}
        case ["marketplace", "remove", name], _:
            del settings["extraKnownMarketplaces"][name]
        case ["install", _], "error":
            sys.exit("blocked by policy")
        case ["install", _], "kill":
            os.kill(os.getppid(), signal.SIGKILL)
            return
        case ["install", name], None:
            settings.setdefault("enabledPlugins", {})[name] = True
        case ["uninstall", name], _:
            del settings["enabledPlugins"][name]
    path.parent.mkdir(exist_ok=True)
    path.write_text(json.dumps(settings, indent=2, sort_keys=True))


if __name__ == "__main__":
    main()

"""Generate the plugin that gives an agent program the MCP server, the hooks and the skill.

Each program has its own plugin, because hook events and time units differ and the plugin names the
peer. The plugin's version includes a hash of its content, so a program that keeps a copy notices
an upgrade of this package or a change of peer.
"""

from __future__ import annotations

import hashlib
import json
import os

from peer.extensions.engines.connect.config_files import Placeholders, fill_placeholders
from peer.extensions.engines.connect.connector import Connector
from peer.extensions.engines.connect.plugin_systems import PLUGIN_NAME, PluginSystem
from peer.kernel.base.version import VERSION
from soma_protocol.records import record

_DESCRIPTION = "Exchange messages, knowledge and tasks with the other agents of your team."


@record
class Plugin:
    """A generated plugin.

    Attributes:
        folder: The absolute path of its folder.
        version: The version in its manifest.
        files: The text of each file, by absolute path.
    """

    folder: str
    version: str
    files: dict[str, str]


def build_plugin(agent: Connector, system: PluginSystem, placeholders: Placeholders) -> Plugin:
    """Return the plugin that connects a program to a peer, without writing it.

    Args:
        agent: The program.
        system: The program's plugin system.
        placeholders: The result of `install.build_placeholders`.
    """
    folder = os.path.join(str(placeholders["home"]), "plugins", agent.get_installation_id())
    unversioned_files = _build_files(agent, system, placeholders, VERSION)
    content_hash = hashlib.sha256(json.dumps(unversioned_files).encode()).hexdigest()
    version = f"{VERSION}+{content_hash[:8]}"
    files = _build_files(agent, system, placeholders, version)
    return Plugin(
        folder,
        version,
        {os.path.join(folder, *name.split("/")): text for name, text in files.items()},
    )


def _build_files(
    agent: Connector, system: PluginSystem, placeholders: Placeholders, version: str
) -> dict[str, str]:
    """Return the text of each file of a plugin, by relative path."""
    metadata = {"name": PLUGIN_NAME, "version": version, "description": _DESCRIPTION}
    server = fill_placeholders(agent.server.value, placeholders)
    files = {
        name: json.dumps(manifest, indent=2) + "\n"
        for name, manifest in system.build_manifests(metadata, server, placeholders).items()
    }
    uninstall_command = " ".join((agent.name, *system.steps[-1][1]))
    hook_placeholders = {**placeholders, "hook_removal": f"run `{uninstall_command}`"}
    hooks = ""
    for hook in agent.hooks:
        hooks = hook.add_to(hooks, hook_placeholders, [])
    files["hooks/hooks.json"] = hooks
    files[f"skills/{PLUGIN_NAME}/SKILL.md"] = agent.skill.add_to("", placeholders, [])
    return files

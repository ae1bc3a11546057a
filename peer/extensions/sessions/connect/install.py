"""Install and uninstall the connection of one agent program, all or nothing.

The plugin is preferred. The same server, hooks and skill go into the program's configuration files
if it has no plugin commands here or does not accept the plugin. Before one form is installed, the
other is removed, so that no hook or server is ever present twice. Every step belongs to one
`config_transaction`, which also records how to restore the user's files.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Sequence
from contextlib import suppress

from peer.extensions.engines.connect.config_documents import Json
from peer.extensions.engines.connect.config_files import (
    ConfigEntry,
    GeneratedFile,
    Placeholders,
    edit_object,
    has_own_entries,
    read_config_file,
)
from peer.extensions.engines.connect.connector import IDENTITY_VARIABLES, Connector
from peer.extensions.engines.connect.plugin_status import (
    PluginError,
    query_plugin,
    require_plugin_commands,
)
from peer.extensions.engines.connect.plugin_systems import PLUGIN_ID, PluginStatus, PluginSystem
from peer.extensions.sessions.connect.config_journal import CommandError
from peer.extensions.sessions.connect.config_transaction import (
    Command,
    FileChange,
    Transaction,
    list_recorded_files,
    open_transaction,
)
from peer.extensions.sessions.connect.connections import (
    find_plugin_folder,
    find_standalone_server,
    is_name_taken,
)
from peer.extensions.sessions.connect.plugin_folder import Plugin, build_plugin
from peer.kernel.base.version import PEER_COMMAND
from peer.kernel.platform.programs import find_program
from peer.kernel.storage.paths import Identity
from soma_protocol.records import record


@record
class Installation:
    """The changes that connected or disconnected a program, or that would do so in a dry run.

    Attributes:
        plugin: The path of the plugin that was installed or removed, or None if there is none.
        changes: The edited files.
        commands: The arguments of the program's own commands that ran.
        notes: Advice for the user.
    """

    plugin: str | None
    changes: Sequence[FileChange]
    commands: Sequence[Sequence[str]]
    notes: Sequence[str]


@record
class _PluginKey:
    """The keys with a common prefix that a program itself writes into a file for the plugin."""

    file: str
    parent: tuple[str, ...]
    name: str

    def add_to(self, text: str, placeholders: Placeholders, notes: list[str]) -> str:
        return text

    def remove_from(self, text: str, placeholders: Placeholders) -> str:
        def remove_keys(parent: Json) -> None:
            for key in list(parent):
                if key.partition(":")[0] == self.name:
                    del parent[key]

        return edit_object(text, self.file, self.parent, remove_keys)


def build_placeholders(agent_name: str, home: str, identity: Identity) -> Placeholders:
    """Return the values for the placeholders in an agent program's configuration entries.

    Args:
        agent_name: The program's name.
        home: The home directory.
        identity: The peer to connect, which need not exist yet.
    """
    return {
        "agent": agent_name,
        "name": identity.address,
        "home": os.path.abspath(home),
        "share": identity.share,
        "command": PEER_COMMAND[0],
        "arguments": [*PEER_COMMAND[1:], "mcp"],
    }


def group_by_path(agent: Connector, entries: Iterable[ConfigEntry]) -> dict[str, list[ConfigEntry]]:
    """Return a program's entries by the absolute path of their file, keeping their order."""
    groups: dict[str, list[ConfigEntry]] = {}
    for entry in entries:
        groups.setdefault(agent.directory.resolve(entry.file), []).append(entry)
    return groups


def find_plugin_obstacle(agent: Connector) -> str | None:
    """Return the reason why a program cannot be connected through the plugin, or None.

    Raises:
        ConfigFileError: One of the program's files cannot be read or parsed.
    """
    if agent.plugins is None and agent.script is None:
        return None
    if find_program(agent.name) is None:
        return f"`{agent.name}` is not on PATH"
    if is_name_taken(agent):
        return "another plugin, marketplace or server already has its name"
    if _has_customized_server(agent):
        return f"it would drop your own settings in {'.'.join(agent.server.path)}"
    try:
        if agent.plugins is not None:
            require_plugin_commands(agent, agent.plugins)
    except PluginError as error:
        return str(error)
    return None


def install_connection(
    agent: Connector, placeholders: Placeholders, obstacle: str | None, *, dry_run: bool
) -> Installation:
    """Connect a program to a peer, or bring its connection up to date.

    Args:
        agent: The program.
        placeholders: The result of `build_placeholders`.
        obstacle: The result of `find_plugin_obstacle`.
        dry_run: Whether only to report the changes.

    Raises:
        ConfigFileError: A file cannot be read, parsed or written. Nothing was changed.
    """
    home = str(placeholders["home"])
    with open_transaction(home, agent.get_installation_id(), dry_run=dry_run) as transaction:
        installer = _Installer(agent, placeholders, transaction, dry_run=dry_run)
        plugin_path = None
        if agent.plugins is not None and obstacle is None:
            try:
                with transaction.savepoint():
                    plugin_path = installer.install_plugin(agent.plugins)
            except (CommandError, PluginError) as error:
                obstacle = str(error)
                installer = _Installer(agent, placeholders, transaction, dry_run=dry_run)
        elif agent.script is not None and obstacle is None:
            plugin_path = installer.install_script(agent.script)
        if plugin_path is None:
            installer.install_standalone()
        if obstacle is not None:
            installer.notes.append(f"its settings files are used instead of the plugin: {obstacle}")
    return Installation(plugin_path, transaction.changes, installer.commands, installer.notes)


def remove_connection(
    agent: Connector, placeholders: Placeholders, *, dry_run: bool
) -> Installation:
    """Uninstall a program's plugin and restore its configuration files.

    Args:
        agent: The program.
        placeholders: The result of `build_placeholders`.
        dry_run: Whether only to report the changes.

    Raises:
        ConfigFileError: A file cannot be read, parsed or written. Nothing was changed.
    """
    home = str(placeholders["home"])
    with open_transaction(home, agent.get_installation_id(), dry_run=dry_run) as transaction:
        installer = _Installer(agent, placeholders, transaction, dry_run=dry_run)
        plugin_path = find_plugin_folder(agent)
        installer.uninstall()
    if agent.plugins is not None and plugin_path is not None and not dry_run:
        # Without a record, as after the home was deleted, the transaction keeps the cached copy.
        for directory in agent.plugins.directories:
            shutil.rmtree(agent.directory.resolve(directory), ignore_errors=True)
    return Installation(plugin_path, transaction.changes, installer.commands, installer.notes)


def _has_customized_server(agent: Connector) -> bool:
    """Return whether the user has added settings to the MCP server in the configuration files."""
    server = find_standalone_server(agent)
    if server is None:
        return False
    environment = {**server.get("env", {}), **server.get("environment", {})}
    variables = {name for name, value in environment.items() if value != f"${{{name}:-}}"}
    forwarded = agent.server.value.get("env_vars", ())
    approval = {"approval_mode": "approve"}
    return (
        not set(server) <= {*agent.server.value, "enabled", "tools", "default_tools_approval_mode"}
        or not server.get("enabled", True)
        or any(name not in forwarded for name in server.get("env_vars", ()))
        or not variables <= set(IDENTITY_VARIABLES)
        or server.get("default_tools_approval_mode", "approve") != "approve"
        or any(tool != approval for tool in server.get("tools", {}).values())
    )


class _Installer:
    """The steps that install or uninstall one program's connection, within one transaction.

    Attributes:
        commands: The arguments of the program's commands that have run.
        notes: Advice for the user.
    """

    def __init__(
        self,
        agent: Connector,
        placeholders: Placeholders,
        transaction: Transaction,
        *,
        dry_run: bool,
    ) -> None:
        self.commands: list[Sequence[str]] = []
        self.notes: list[str] = []
        self._agent = agent
        self._placeholders = placeholders
        self._transaction = transaction
        self._dry_run = dry_run
        self._installed_folder = find_plugin_folder(agent)

    def install_plugin(self, system: PluginSystem) -> str:
        """Install or refresh the plugin, and return its folder.

        Raises:
            CommandError: One of the program's commands failed.
            PluginError: The program does not list the plugin as current and active afterwards.
        """
        plugin = build_plugin(self._agent, system, self._placeholders)
        status = None
        if self._installed_folder == plugin.folder:
            with suppress(PluginError):  # The listing can fail if the folder was deleted.
                status = query_plugin(self._agent, system)
        if status is None and (self._installed_folder or self._has_standalone_entries()):
            self.uninstall()
        for path, text in plugin.files.items():
            self._transaction.write_file(path, text)
        self._add_entries(with_plugin=True)
        if status is None:
            for arguments, undo_arguments in system.steps:
                self._run_command(system, plugin.folder, arguments, undo_arguments)
            self._verify_plugin(system, plugin)
        elif status != PluginStatus(plugin.version, is_active=True):
            for arguments in system.refresh_steps:
                self._run_command(system, plugin.folder, arguments, ())
            self._verify_plugin(system, plugin)
        return plugin.folder

    def install_script(self, script: GeneratedFile) -> str:
        """Write a plugin that consists of one file, and return its path."""
        if find_standalone_server(self._agent) is not None:
            self.uninstall()
        self._add_entries(with_plugin=True)
        return self._agent.directory.resolve(script.file)

    def install_standalone(self) -> None:
        """Write the server, the hooks and the skill into the program's configuration files."""
        if self._installed_folder is not None:
            self.uninstall()
        self._add_entries(with_plugin=False)

    def uninstall(self) -> None:
        """Remove the connection in either form."""
        agent = self._agent
        leftovers: list[ConfigEntry] = []
        if agent.plugins is not None and self._installed_folder is not None:
            self._run_uninstall_commands(agent.plugins, self._installed_folder)
            # The program may be gone, and Codex keeps its record of the trusted hooks.
            for file, key_paths in agent.plugins.keys.items():
                leftovers += [_PluginKey(file, keys[:-1], keys[-1]) for keys in key_paths]
            leftovers.append(_PluginKey(agent.plugins.source[0], ("hooks", "state"), PLUGIN_ID))
        entries = [*agent.list_entries(with_plugin=False), *agent.plugin_settings]
        self._remove_entries(leftovers)
        self._transaction.restore_files(group_by_path(agent, entries), self._placeholders)

    def _has_standalone_entries(self) -> bool:
        groups = group_by_path(self._agent, self._agent.list_entries(with_plugin=False))
        return any(
            has_own_entries(read_config_file(path), entries, self._placeholders)
            for path, entries in groups.items()
        )

    def _run_uninstall_commands(self, system: PluginSystem, folder: str) -> None:
        agent = self._agent
        source_path = agent.directory.resolve(system.source[0])
        home = str(self._placeholders["home"])
        # A command would record an unrecorded file's present entries as the user's own.
        has_unrecorded_entries = source_path in group_by_path(
            agent, agent.settings
        ) and source_path not in list_recorded_files(home, agent.get_installation_id())
        if has_unrecorded_entries or find_program(agent.name) is None:
            return
        for undo_arguments, arguments in reversed(system.steps):
            # A command fails if the user has already removed that part.
            with suppress(CommandError), self._transaction.savepoint():
                self._run_command(system, folder, arguments, undo_arguments)

    def _add_entries(self, *, with_plugin: bool) -> None:
        agent = self._agent
        groups = group_by_path(agent, agent.list_entries(with_plugin=with_plugin))
        for path, entries in groups.items():
            self._transaction.add_entries(
                path, entries, self._placeholders, self.notes, dialect=agent.dialect
            )

    def _remove_entries(self, entries: Iterable[ConfigEntry]) -> None:
        for path, file_entries in group_by_path(self._agent, entries).items():
            if read_config_file(path):
                self._transaction.remove_entries(path, file_entries, self._placeholders)

    def _run_command(
        self,
        system: PluginSystem,
        folder: str,
        arguments: Sequence[str],
        undo_arguments: Sequence[str],
    ) -> None:
        """Run one of the program's commands, with `{plugin}` replaced by the plugin's folder."""
        agent = self._agent
        program = find_program(agent.name) or agent.name
        arguments = [argument.format(plugin=folder) for argument in arguments]
        undo_arguments = [argument.format(plugin=folder) for argument in undo_arguments]
        command = Command(
            argv=(program, *arguments),
            undo=(program, *undo_arguments) if undo_arguments else (),
            keys={agent.directory.resolve(file): keys for file, keys in system.keys.items()},
            directories=tuple(map(agent.directory.resolve, system.directories)),
            environment={**agent.directory.read_variables(), **system.environment},
        )
        self._transaction.run_command(command)
        self.commands.append((agent.name, *arguments))

    def _verify_plugin(self, system: PluginSystem, plugin: Plugin) -> None:
        expected = PluginStatus(plugin.version, is_active=True)
        if not self._dry_run and query_plugin(self._agent, system) != expected:
            raise PluginError(f"{self._agent.title} does not list it as enabled after installation")

"""The group behind each noun, such as `peer agent`, whose verbs are defined in a directory."""

from __future__ import annotations

import importlib
import os
from collections.abc import Sequence

import click

from peer.home.extension_points import ExtensionPoint
from peer.interfaces.cli.options import ExtraOptions, PeerCommand

EXTENSION_COMMANDS = ExtensionPoint[click.Command]("commands")
_EXTRA_OPTIONS = ExtensionPoint[ExtraOptions]("options")


def add_extra_options(command: click.Command | None, words: str) -> click.Command | None:
    """Give the command with these words the options that extensions add to it, and return it."""
    if isinstance(command, PeerCommand):
        for extra in _EXTRA_OPTIONS.load_all(words):
            command.extend(extra)
    return command


def find_operation_command(words: str) -> click.Command | None:
    """Return the command of the operation with these words, or None if there is none."""
    from peer.interfaces.cli.operation_commands import build_command
    from peer.interfaces.operation import find_operation

    operation = find_operation(words)
    return None if operation is None else build_command(operation)


def find_command_words(args: Sequence[str]) -> list[int]:
    """Return the indexes of the arguments that are not common options or their values."""
    indexes = []
    remaining = enumerate(args)
    for index, word in remaining:
        if word.partition("=")[0] not in ("--home", "--network", "--as", "--json"):
            indexes.append(index)
        elif word != "--json" and "=" not in word:
            next(remaining, None)
    return indexes


class PeerGroup(PeerCommand, click.Group):
    """A group of operations, and of the commands that its decorator `command` creates."""

    command_class = PeerCommand
    prefix = ""  # The name of the enclosing group and a space, if it is nested.

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        """Add a subcommand or a nested group."""
        if isinstance(cmd, PeerGroup):
            cmd.prefix = f"{self.name} "
        super().add_command(cmd, name)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the sorted names of the subcommands."""
        from peer.interfaces.operation import list_operations

        words = f"{self.prefix}{self.name}"
        paths = (each.words.rpartition(" ") for each in list_operations(words.split(maxsplit=1)[0]))
        return sorted({*self.commands, *(verb for group, _, verb in paths if group == words)})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return a subcommand with its extra options, or None if it does not exist."""
        words = f"{self.prefix}{self.name} {cmd_name}"
        if cmd_name not in self.commands and (command := find_operation_command(words)):
            self.add_command(command)
        return add_extra_options(self.commands.get(cmd_name), words)


class PackageGroup(PeerGroup):
    """A group whose subcommands the modules of one package add with `@group.command(NAME)`.

    The modules are imported on demand. A subcommand in a module of its own name imports no other.
    A nested group can be a subpackage.
    """

    group_class = PeerGroup

    def __init__(
        self,
        package: str,
        help: str | None,
        *,
        examples: Sequence[str],
        name: str = "",
        default: str = "",
        default_takes_arguments: bool = False,
        main_module: str = "",
    ) -> None:
        """Create the group.

        Args:
            package: The dotted name of the package.
            help: The description in the group's help.
            examples: The command lines that end the help.
            name: The name of the group. The default is the last part of `package`.
            default: The subcommand that runs if none is given. Without one, the help is shown.
            default_takes_arguments: Whether it also runs if the first word is no subcommand.
            main_module: The module to try first for a subcommand that has no module of its own.
        """
        super().__init__(
            name or package.rpartition(".")[2],
            help=help,
            examples=examples,
            subcommand_metavar="[COMMAND] [ARGS]..." if default else None,
        )
        self._package = package
        self.default = default
        self._default_takes_arguments = default_takes_arguments
        self._main_module = main_module

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments, inserting the default subcommand if they name none."""
        word = next((args[index] for index in find_command_words(args)), None)
        is_omitted = word is None or word.startswith("-")
        if self._default_takes_arguments and word is not None and not is_omitted:
            is_omitted = self.get_command(ctx, word) is None
        if self.default and is_omitted and word not in ("-h", "--help", "--"):
            args = [self.default, *args]
        return super().parse_args(ctx, args)

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Import every module and return the sorted names of the subcommands."""
        self._import_until(None)
        for words in EXTENSION_COMMANDS.list_names():
            if words.startswith(f"{self.name} "):
                EXTENSION_COMMANDS.load(words)
        return super().list_commands(ctx)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a subcommand, or return None if it does not exist."""
        words = f"{self.name} {cmd_name}"
        if command := EXTENSION_COMMANDS.load(words):
            return add_extra_options(command, words)
        self._import_until(cmd_name, namesake_only=True)
        if (command := super().get_command(ctx, cmd_name)) is None:
            self._import_until(cmd_name)
        return command or super().get_command(ctx, cmd_name)

    def _import_until(self, name: str | None, *, namesake_only: bool = False) -> None:
        """Import modules until one has added the subcommand `name`, starting with its namesake."""
        files = sorted(os.listdir(importlib.import_module(self._package).__path__[0]))
        stems = (file.removesuffix(".py") for file in files)
        modules = [stem for stem in stems if stem.isidentifier() and stem[0].isalpha()]
        modules.sort(key=lambda module: (module != name, module != self._main_module))
        for module in modules:
            if name not in self.commands and (module == name or not namesake_only):
                importlib.import_module(f"{self._package}.{module}")

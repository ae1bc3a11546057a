"""Copy the user's git rules that no commit contains: excludes, attributes and line endings.

Clones and snapshots cannot see the user's configuration, but must ignore and convert the same files
as the user's own git. Only data is copied, never a setting that names a program.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from peer.coding.tasks.git.command import Git
from peer.platform.encoding import decode_losslessly, encode_losslessly
from soma_protocol.records import record

_LINE_ENDING_SETTINGS = ("core.autocrlf", "core.eol")


@record(kw_only=True)
class GitRules:
    """The user's git ignore patterns, attributes and line ending settings that no commit holds.

    Attributes:
        excludes: The global exclude patterns, followed by those of `info/exclude`.
        global_attributes: Attributes that `.gitattributes` files override.
        info_attributes: Attributes that override `.gitattributes` files.
        settings: The names and values of the line ending settings.
    """

    excludes: str = ""
    global_attributes: str = ""
    info_attributes: str = ""
    settings: tuple[tuple[str, str], ...] = ()

    @property
    def portable_attributes(self) -> str:
        """The global attributes for other peers, which get no settings.

        They normalize line endings if `core.autocrlf` does. Checkouts keep LF, which shell scripts
        on a Linux worker need.
        """
        normalizes = dict(self.settings).get("core.autocrlf") in ("true", "input")
        return ("* text=auto eol=lf\n" if normalizes else "") + self.global_attributes


def read_rules(git: Git, git_directory: str, working_tree: str) -> GitRules:
    """Read the uncommitted ignore, attribute and line ending rules of the user's repository.

    Args:
        git: A runner that reads the user's configuration for the working tree.
        git_directory: The git directory that all worktrees of the repository share.
        working_tree: The directory from which relative paths in the configuration start.
    """
    global_excludes = _read_global_file(git, "core.excludesFile", "ignore", working_tree)
    info_excludes = _read_file(os.path.join(git_directory, "info", "exclude"))
    settings = {name: git.read_setting(name, "bool-or-str") for name in _LINE_ENDING_SETTINGS}
    return GitRules(
        excludes=f"{global_excludes}\n{info_excludes}\n",
        global_attributes=_read_global_file(git, "core.attributesFile", "attributes", working_tree),
        info_attributes=_read_file(os.path.join(git_directory, "info", "attributes")),
        settings=tuple((name, value) for name, value in settings.items() if value),
    )


def install_rules(rules: GitRules, git_directory: str, *, seen_as: str = "") -> None:
    """Make a new git directory ignore and convert the same files as the user's own git.

    No agent or check may have used the directory yet. Its settings name it as `seen_as`, if given.
    """
    info = os.path.join(git_directory, "info")
    os.makedirs(info, exist_ok=True)
    files = {
        "exclude": rules.excludes,
        "attributes": rules.info_attributes,
        "global-attributes": rules.global_attributes,
    }
    for name, text in files.items():
        with open(os.path.join(info, name), "wb") as file:
            file.write(encode_losslessly(text))
    settings = {
        "core.attributesFile": f"{seen_as or git_directory}/info/global-attributes",
        "core.excludesFile": f"{seen_as or git_directory}/info/exclude",
    }
    append_settings(settings | dict(rules.settings), git_directory)


def append_settings(settings: Mapping[str, str], git_directory: str) -> None:
    """Add settings to a git directory that no agent or check has used yet."""
    # One `git config` per setting would add a dozen processes to every task.
    with open(os.path.join(git_directory, "config"), "ab") as file:
        file.writelines(
            encode_losslessly(_format_setting(*setting)) for setting in settings.items()
        )


def _format_setting(name: str, value: str) -> str:
    """Return a setting in the syntax of git's configuration files."""
    prefix, _, key = name.rpartition(".")
    section, _, subsection = prefix.partition(".")
    header = f"{section} {_quote(subsection)}" if subsection else section
    return f"[{header}]\n\t{key} = {_quote(value)}\n"


def _quote(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'


def _read_global_file(git: Git, setting: str, default_name: str, working_tree: str) -> str:
    config_home = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")
    path = git.read_setting(setting, "path")
    if not path:
        return _read_file(os.path.join(config_home, "git", default_name))
    # Git resolves a relative path from the top of the working tree.
    return _read_file(os.path.join(working_tree, path))


def _read_file(path: str) -> str:
    """Return a file's text. Only a missing file counts as empty, so that no rule is skipped."""
    try:
        with open(path, "rb") as file:
            return decode_losslessly(file.read())
    except FileNotFoundError, NotADirectoryError:
        return ""

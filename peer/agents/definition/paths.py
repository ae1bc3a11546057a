"""Resolve the paths in a definition, and keep agents from reaching each other through them.

The checks of commands read only their words. They catch a script in the wrong place, but cannot
know the files that a script goes on to use.
"""

from __future__ import annotations

import glob
import os
import re
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from fnmatch import fnmatch
from itertools import pairwise
from pathlib import PurePath
from typing import NamedTuple

from peer.agents.definition.config import AgentConfig, Connection, load_agent_config
from peer.agents.definition.declaration import AgentRequest
from peer.agents.definition.directory import SCRIPT_SUFFIXES
from peer.home.agent_facts import find_host_folder, is_agent_home
from peer.home.local_peer import LocalPeer
from peer.home.storage import open_home_in
from peer.home.storage.paths import get_home_root, get_share_directory, list_identities
from peer.home.validation import check_utf8
from peer.home.version import PACKAGE_ROOT
from peer.platform.drives import is_inside
from peer.platform.shell import join_posix, split_script
from peer.platform.system import PROCESS_FOLDERS, SHARED_TEMPORARY_FOLDERS
from soma_protocol.errors import UsageError

_MAX_LINKS = 40  # As in Linux.
# Programs load their settings and code from these, and from hidden folders.
_SYSTEM_FOLDERS = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc", "/opt", "/boot"),
    *("/run/systemd", "/run/user", "/var/lib", "/var/spool", "/Library", "/Applications"),
)
_SETTINGS_FOLDER = r"(?i)(^|/)\.|^(bin|Applications|AppData|Library)(/|$)"
_CLOUD_DRIVE = r"^Library/(CloudStorage|Mobile Documents)/"


def resolve_path(text: str, directory: str) -> str:
    """Return the absolute path, without links, of a path in the definition in `directory`.

    Raises:
        UsageError: The path follows a link that the agent could have made.
    """
    path = os.path.join(directory, os.path.expanduser(text))
    for step in _list_steps(path):
        if PurePath(step).is_relative_to(directory) and os.path.islink(step):
            raise UsageError(f"{step} is a link in the agent's directory", "name its target")
    return os.path.realpath(path)


def shorten_path(path: str, directory: str = "") -> str:
    """Return a path as it suits other machines too: relative to `directory` or `~`, if possible."""
    for base, prefix in ((directory, ""), (os.path.expanduser("~"), "~/")):
        if base and PurePath(path).is_relative_to(base):
            relative = PurePath(path).relative_to(base).as_posix()
            return (prefix or ("./" if relative.startswith("~") else "")) + relative
    return path


def load_other_agents(host: LocalPeer, name: str) -> dict[str, AgentConfig]:
    """Return the configuration of each agent in the home, except the host's agent `name`."""
    if host.folder is None:  # A simulated peer has no home.
        return {}
    agents = {}
    for folder, identity in list_identities(get_home_root(host.folder), "peers"):
        host_folder = find_host_folder(folder)
        if host_folder and (host_folder, identity.name) != (host.folder, name):
            with closing(open_home_in(folder)) as database:
                if is_agent_home(database):
                    is_sibling = host_folder == host.folder
                    label = identity.name if is_sibling else os.path.basename(folder)
                    agents[label] = load_agent_config(database)
    return agents


def check_directory(host: LocalPeer, name: str, directory: str) -> None:
    """Raise `UsageError` unless the agent `name` can have a directory to itself (HOSTED-4).

    Args:
        host: The peer that hosts the agent.
        name: The agent's name.
        directory: An absolute path without links, which need not exist.
    """
    check_utf8(directory, "the directory")
    remedy = f"choose a directory of its own, such as ~/agents/{name}"
    others = load_other_agents(host, name)
    _check_overlap(
        directory, _list_used_folders(others) | _list_reserved_paths(host, others), remedy
    )
    existing = directory
    while not os.path.lexists(existing) and existing != os.path.dirname(existing):
        existing = os.path.dirname(existing)
    if not os.path.isdir(existing):
        raise UsageError(f"{existing} is not a directory", remedy)
    if not os.access(existing, os.R_OK | os.W_OK | os.X_OK):
        raise UsageError(f"you cannot write to {existing}", f"change its permissions, or {remedy}")


def _list_used_folders(agents: Mapping[str, AgentConfig]) -> dict[str, str]:
    """Return the folders that some agents read or watch, with their descriptions."""
    return {
        folder: f"which the agent {name} {verb}"
        for name, agent in agents.items()
        for verb, folders in (("watches", agent.watched_folders), ("may read", agent.read_folders))
        for folder in folders
    }


def _list_own_folders(agents: Mapping[str, AgentConfig]) -> dict[str, str]:
    """Return the folders that some agents have to themselves, with their descriptions."""
    folders = {}
    for name, agent in agents.items():
        folders[agent.directory] = f"the directory of the agent {name}"
        folders |= dict.fromkeys(agent.write_folders, f"which the agent {name} may write")
    return folders


def check_watched_folder(folder: str, request: AgentRequest) -> None:
    """Raise `UsageError` unless an agent may be given the files of a folder (HOSTED-7)."""
    remedy = "watch a folder that holds only the files for this routine"
    _check_overlap(folder, _list_secret_paths(request.host, request.name), remedy)
    if is_inside(request.directory, folder):
        raise UsageError(f"the agent works in {folder}, so each turn would cause another", remedy)


def require_folder(folder: str) -> None:
    """Raise `UsageError` unless a folder exists and can be read."""
    if not os.path.isdir(folder):
        raise UsageError(f"there is no folder {folder}", "create it, or correct the path")
    if not os.access(folder, os.R_OK | os.X_OK):
        raise UsageError(f"you cannot read {folder}", "change its permissions")


def resolve_granted_folder(text: str, request: AgentRequest) -> str:
    """Return the absolute path, without links, of a folder in the key `read`, `write` or `watch`.

    Raises:
        UsageError: An engine could make the path lead elsewhere (FILES-2).
    """
    folder = resolve_path(text, request.directory)
    path = os.path.join(request.directory, os.path.expanduser(text))
    for name, other in load_other_agents(request.host, request.name).items():
        if can_write(other, path):
            raise UsageError(
                f"{text} leads through a folder that the agent {name} can change",
                "name a folder outside it, or let that agent send the files",
            )
    written = request.previous.write_folders if request.previous else ()
    for link in filter(os.path.islink, _list_steps(path)):
        if any(map(PurePath(link).is_relative_to, written)):
            raise UsageError(f"{link} is a link that the agent could have made", "name its target")
    return folder


def check_read_folder(host: LocalPeer, name: str, directory: str, folder: str) -> None:
    """Raise `UsageError` unless the agent `name`, which works in `directory`, may read a folder."""
    reserved = _list_secret_paths(host, name) | {directory: "the agent's own directory"}
    reserved |= dict.fromkeys(PROCESS_FOLDERS, "a system folder")
    remedy = "name a folder that holds only documents"
    _check_overlap(folder, reserved, remedy)
    # Other sandboxes keep their logins and sockets there.
    for root in (tempfile.gettempdir(), *SHARED_TEMPORARY_FOLDERS):
        if is_inside(root, folder):
            raise UsageError(f"{folder} holds the temporary files of other programs", remedy)


def check_write_folder(host: LocalPeer, name: str, directory: str, folder: str) -> None:
    """Like `check_read_folder`, for a folder that the agent may change (FILES-3)."""
    check_read_folder(host, name, directory, folder)
    others = load_other_agents(host, name)
    _check_overlap(folder, _list_used_folders(others), "let the agents send each other the files")
    remedy = "name a folder that holds only documents"
    home = os.path.realpath(os.path.expanduser("~"))
    if re.search(
        _SETTINGS_FOLDER,
        re.sub(
            _CLOUD_DRIVE,
            "",
            PurePath(folder).as_posix().removeprefix(f"{PurePath(home).as_posix()}/"),
        ),
    ):
        raise UsageError(f"programs may load their settings or code from {folder}", remedy)
    for path, description in _list_program_paths(home):
        if not is_inside(home, path):  # The home of a service account can be in a system folder.
            _check_overlap(folder, {os.path.realpath(path): description}, remedy)


def _list_program_paths(home: str) -> Iterator[tuple[str, str]]:
    """Yield the paths whose content runs outside every sandbox, each with its description."""
    yield from ((path, "a system folder") for path in _SYSTEM_FOLDERS)
    yield from ((path, "this program") for path in (PACKAGE_ROOT, sys.prefix, sys.base_prefix))
    for entry in filter(os.path.isabs, os.get_exec_path()):
        yield entry, "which is on your PATH"
        yield os.path.join(os.path.dirname(entry), "lib"), "which programs on your PATH load"
    for pattern in (".*", ".config/*", ".config/*/*"):
        for link in filter(os.path.islink, glob.glob(os.path.join(glob.escape(home), pattern))):
            yield link, f"the target of {link}"


def check_own_folders(config: AgentConfig) -> None:
    """Raise `UsageError` if a folder that an agent may write overlaps another of its folders."""
    for folder in config.write_folders:
        others = dict.fromkeys(config.read_folders, "which is in `read`")
        others |= dict.fromkeys(config.repositories, "which is in `repos`")
        others |= {
            path: "which is in `write` too" for path in config.write_folders if path != folder
        }
        _check_overlap(folder, others, "name folders that do not contain each other")
        for watched in config.watched_folders:
            if is_inside(folder, watched):
                raise UsageError(
                    f"the agent watches {watched}, so each file that it writes would cause a turn",
                    f"watch a subfolder, such as {os.path.join(shorten_path(folder), 'Inbox')}",
                )


def find_folder_problem(folder: str, key: str) -> str:
    """Return why a folder in the key `read` or `write` cannot be used now, with the fix, or ""."""
    if os.path.realpath(folder) != folder:
        return f"the folder {folder} now leads through a link; correct `{key}`, and apply it"
    if not os.path.isdir(folder):
        return f"the folder {folder} is missing; create it, or correct `{key}`"
    if not os.access(folder, os.R_OK | os.X_OK):
        return f"the folder {folder} cannot be read; change its permissions"
    if key == "write" and not os.access(folder, os.W_OK):
        return f"the folder {folder} cannot be written; change its permissions"
    return ""


class GrantedFolders(NamedTuple):
    """The granted folders that are usable now, and `remarks` that explain the others.

    `originals` has the repository of each folder in `read_only` that is a copy of one.
    """

    read_only: list[str]
    writable: list[str]
    remarks: list[str]
    originals: dict[str, str]


def select_granted_folders(host: LocalPeer, name: str, config: AgentConfig) -> GrantedFolders:
    """Return the state of the folders that are granted to the agent `name`.

    The checks of `peer agent add` are repeated, because a login may have appeared in a folder.
    """
    granted = GrantedFolders([], [], [], {})
    for key, folders, check, usable in (
        ("read", config.read_folders, check_read_folder, granted.read_only),
        ("write", config.write_folders, check_write_folder, granted.writable),
    ):
        for folder in folders:
            try:
                if problem := find_folder_problem(folder, key):
                    raise UsageError(problem)
                check(host, name, config.directory, folder)
            except UsageError as error:
                granted.remarks.append(str(error))
            else:
                usable.append(folder)
    return granted


def list_private_paths(host: LocalPeer) -> list[str]:
    """Return the paths of the keys and logins that every sandbox hides."""
    from peer.engines.sandbox import policy  # A tick rarely needs the sandbox.

    return policy.list_private_paths(host)


def _list_secret_paths(host: LocalPeer, name: str) -> dict[str, str]:
    """Return the paths whose files the agent `name` must not be given, with their descriptions."""
    reserved = _list_reserved_paths(host, load_other_agents(host, name))
    return dict.fromkeys(list_private_paths(host), "which holds keys") | reserved


def _list_reserved_paths(host: LocalPeer, others: Mapping[str, AgentConfig]) -> dict[str, str]:
    if host.folder is None:
        return {}
    home = get_home_root(host.folder)
    reserved = {home: "which holds your keys"}
    for _, identity in list_identities(home, "peers"):
        if share := get_share_directory(identity.share):
            reserved[share] = "the shared folder"
    return reserved | _list_own_folders(others)


def _check_overlap(folder: str, reserved: Mapping[str, str], remedy: str) -> None:
    if is_inside(os.path.expanduser("~"), folder):
        raise UsageError(f"{folder} would give the agent all of your files", remedy)
    for path, description in reserved.items():
        if is_inside(folder, path) or is_inside(path, folder):
            raise UsageError(f"{folder} overlaps {path}, {description}", remedy)


def check_condition(command: str, directory: str) -> None:
    """Raise `UsageError` if a routine's `when` expects to run in the agent's directory."""
    words = _expand(split_script(command))
    if "cd" in words:
        return
    for index, word in enumerate(words):
        if os.path.isabs(word) or not re.fullmatch(r"[\w./][\w./-]*", word) or _find_on_path(word):
            continue
        is_program = (index == 0 and "/" in word) or (index <= 1 and word.endswith(SCRIPT_SUFFIXES))
        if is_program or word.startswith("./") or os.path.isfile(os.path.join(directory, word)):
            raise UsageError(
                f"the command does not run in the agent's directory, so it cannot find {word}",
                f"give a full path, such as ~/bin/{os.path.basename(word)}",
            )


def check_server_command(connection: Connection, directory: str) -> None:
    """Raise `UsageError` if a connection's program expects to run in the agent's directory."""
    check_condition(join_posix(connection.mcp_command), directory)


def list_server_paths(connection: Connection) -> list[str]:
    """Return the absolute paths in a server's command and variables, which its sandbox can read."""
    texts = [*connection.mcp_command, *(text for _, text in connection.env)]
    parts = [part for text in texts for part in (text, *re.split(f"[={os.pathsep}]", text))]
    return list(dict.fromkeys(filter(os.path.isabs, map(os.path.expanduser, parts))))


def check_unconfined_paths(request: AgentRequest, config: AgentConfig) -> None:
    """Raise `UsageError` if an engine could change what runs outside its sandbox (HOSTED-4).

    Args:
        request: The agent, which is compared with itself and with all others of the home.
        config: Its new configuration.
    """
    name = request.name
    others = load_other_agents(request.host, name)
    for location, path in _list_unconfined_paths(config):
        for writer_name, writer in (*others.items(), (name, config)):
            if can_write(writer, path):
                raise _make_rewrite_error("it", path, writer_name, location)
    for other_name, other in others.items():
        for location, path in _list_unconfined_paths(other):
            if can_write(config, path):
                raise _make_rewrite_error(f"`{'.'.join(location)}` of {other_name}", path, name)


def check_teammates(config: AgentConfig, teammates: Mapping[str, AgentConfig]) -> None:
    """Raise `UsageError` if an agent uses the files of others, by name, that are not yet stored."""
    remedy = "let the agents send each other the files"
    for folder in (*config.read_folders, *config.write_folders, *config.watched_folders):
        _check_overlap(folder, _list_own_folders(teammates), remedy)
    unconfined_paths = list(_list_unconfined_paths(config))
    for name, other in teammates.items():
        for location, path in unconfined_paths:
            if can_write(other, path):
                raise _make_rewrite_error(f"`{'.'.join(location)}`", path, name)


def _make_rewrite_error(
    subject: str, path: str, writer_name: str, location: tuple[str, ...] = ()
) -> UsageError:
    from peer.home.config.toml_source import FieldError  # A tick rarely needs TOML.

    return FieldError(
        f"{subject} uses {path}, which the engine of {writer_name} can change from its sandbox",
        f"keep such files outside the directory and the `write` folders of {writer_name}",
        location,
    )


def _list_unconfined_paths(config: AgentConfig) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield the paths that an agent's commands use outside its sandbox, each after its key.

    These are the scripts of its runner, and all paths that a routine's `when` or an MCP server
    names (SERVER-1).
    """
    if config.function:
        yield ("python",), os.path.join(config.directory, config.function.rpartition(":")[0])
    for word in _list_spellings(config.command):
        path = os.path.join(config.directory, word)
        if word.endswith(SCRIPT_SUFFIXES) or (os.path.isfile(path) and os.access(path, os.X_OK)):
            yield ("run",), path
    for routine in config.routines:
        for path in _list_named_paths(routine.when):
            yield ("routines", routine.name, "when"), path
    for connection in config.connections:
        for path in _list_named_paths(join_posix(connection.mcp_command)):
            yield ("connections", connection.name, "mcp"), path
        for _, text in connection.env:
            for word in _list_spellings(join_posix(text.split(os.pathsep))):
                if os.path.isabs(word):
                    yield ("connections", connection.name, "env"), word


def list_runner_files(config: AgentConfig) -> list[str]:
    """Return the absolute paths of the scripts and programs that an agent's command names."""
    return [
        os.path.normpath(path) for key, path in _list_unconfined_paths(config) if key == ("run",)
    ]


def list_missing_paths(config: AgentConfig) -> list[str]:
    """Return an agent's folders, scripts and commands' absolute paths that do not exist."""
    named = [*config.read_folders, *config.write_folders, *config.watched_folders]
    named += (path for key, path in _list_unconfined_paths(config) if len(key) == 1)
    named += (os.path.join(config.directory, name) for name in config.answer_files)
    commands = [config.command, *(routine.when for routine in config.routines)]
    commands += (join_posix(connection.mcp_command) for connection in config.connections)
    for command in commands:
        named += filter(os.path.isabs, _expand(split_script(command)))
    return sorted({os.path.normpath(path) for path in named if path and not os.path.exists(path)})


def can_write(writer: AgentConfig, path: str) -> bool:
    """Return whether an agent's sandboxed engine can change the file at a path or a pattern."""
    if not writer.engines or writer.is_unconfined:
        return False
    roots = [PurePath(root).parts for root in (writer.directory, *writer.write_folders)]
    return any(
        len(step) >= len(parts)
        and all(own == part or fnmatch(own, part) for own, part in zip(parts, step, strict=False))
        for step in (PurePath(step).parts for step in _list_steps(path))
        for parts in roots
    )


def _list_named_paths(command: str) -> Iterator[str]:
    bases = [os.path.expanduser("~")]
    for word, target in pairwise(_expand(split_script(command))):
        if word == "cd":
            bases.append(os.path.join(bases[-1], target))
    yield from bases[1:]
    for word in _list_spellings(command):
        if "/" in word or os.sep in word:
            yield from (os.path.join(base, word) for base in bases)
        else:
            yield from _find_on_path(word)
            yield from filter(os.path.lexists, (os.path.join(base, word) for base in bases))


def _find_on_path(word: str) -> list[str]:
    paths = (os.path.join(entry, word) for entry in os.get_exec_path() if os.path.isabs(entry))
    return [] if "/" in word else list(filter(os.path.isfile, paths))


def _list_spellings(command: str) -> list[str]:
    """Return the words of a command, and their parts, such as the FILE of `--config=FILE`."""
    words = _expand(split_script(command))
    parts = re.findall(r"""[^\s;&|()<>"'`=,]+""", " ".join([command, *words]))
    return list(dict.fromkeys([*words, *_expand(parts)]))


def _expand(words: Iterable[str]) -> list[str]:
    return [os.path.expanduser(os.path.expandvars(word)) for word in words]


def _list_steps(path: str) -> Iterator[str]:
    """Yield each file that the system visits to resolve an absolute path, including links."""
    parts = list(PurePath(path).parts)
    step = ""
    link_count = 0
    while parts:
        step = os.path.normpath(os.path.join(step, parts.pop(0)))
        if parts[:1] != [".."] or os.path.islink(step):
            yield step
        if os.path.islink(step) and (link_count := link_count + 1) <= _MAX_LINKS:
            parts[:0] = PurePath(os.readlink(step)).parts
            step = os.path.dirname(step)

"""The sandbox policy: everything is hidden unless it is listed here.

A sandbox can write its working directory, the git directory of its private clone and a scratch
directory. It can read the system's programs, the user's toolchains and its task's inputs. It can
connect only to the allowed hosts, through a proxy, and to approved ports, through `ports`.

Private directories stay hidden even if they are on PATH or lie inside a readable directory, such as
a shared folder under `/opt`. The peer's home, the shared folder and the temporary directories of
other runs stay hidden whatever the settings say. `exclusions` finds the settings and projects that
lie among the toolchains.
"""

from __future__ import annotations

import glob
import os
import re
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, partial
from itertools import chain
from typing import Literal
from urllib.parse import urlsplit

from peer.engines.catalog import list_programs
from peer.engines.file_names import GIT_PIN_FILE
from peer.engines.providers import list_key_sources
from peer.engines.sandbox import indexes, toolchains
from peer.engines.sandbox.account_paths import list_account_paths
from peer.engines.sandbox.credentials import CREDENTIAL_PATHS, SYSTEM_SECRETS
from peer.engines.sandbox.editable import (
    is_source_path,
    redirect_variables,
    resolve_clone,
)
from peer.engines.sandbox.environment import MIN_PORT, PROXY_PORTS, allowed_environment
from peer.engines.sandbox.exclusions import Exclusions
from peer.engines.sandbox.kernel_settings import protect_kernel_settings
from peer.engines.sandbox.mirrors import Mirrors
from peer.engines.sandbox.paths import find_innermost, has_prefix, match_paths
from peer.engines.sandbox.ports import (
    CAN_FORWARD_PORTS,
    LOOPBACK_HOSTS,
    locate_socket,
    relay_port,
)
from peer.engines.sandbox.registries import ALL_REGISTRIES, REGISTRY_HOSTS, VARIABLE_PREFIXES
from peer.engines.sandbox.startup import build_link_script, build_startup_script
from peer.engines.settings import WORK
from peer.home.config.channel_settings import list_token_sources
from peer.home.local_peer import LocalPeer
from peer.home.secret_files import remove_stored_tokens
from peer.home.storage.paths import (
    SANDBOX_FOLDER_PREFIX,
    get_default_home,
    get_home_root,
    get_share_directory,
    is_git_url,
    list_identities,
)
from peer.platform.shell import split_command
from peer.platform.temporary import open_temporary_directory
from soma_protocol.errors import UsageError
from soma_protocol.records import record, replace

# `on`: commands run in the sandbox. `off`: the user has turned it off. `unavailable`: there is no
# sandbox, and commands run without one. `no-shell`: there is no sandbox, so no commands run.
SandboxMode = Literal["on", "off", "unavailable", "no-shell"]

# The path must be short. Socket paths are limited to about 100 bytes, and with a long path Claude
# Code falls back to a directory that all of the user's sessions share.
_TEMPORARY_ROOT = "/tmp" if os.name == "posix" else None
_DEFAULT_PORTS = {"http": 80, "https": 443}
_HOST = re.compile(r"[\w.:-]+", re.ASCII)  # A wildcard would allow other hosts too.


@record(kw_only=True)
class Sandbox:
    """The policy for one run of an agent or a command. All paths are absolute.

    Attributes:
        directory: The working directory.
        scratch: A writable directory that serves as TMPDIR, and by default as HOME. It is deleted
            afterwards.
        control: A read-only directory for start-up scripts and the proxy's sockets. Its
            parent is private to this run and hidden.
        writable: All writable paths, including `directory` and `scratch`.
        write_protected: Paths that must not change, even if they are inside `writable`.
        readable: Further paths that can be read.
        hidden: Paths inside `readable` that cannot be read.
        hosts: The host names that can be reached. `*.example.org` matches subdomains.
        ports: The TCP ports of this machine that can be reached.
        environment: The environment variables of commands in the sandbox.
        startup: Shell statements to run in the sandbox once `environment` is set.
        forward_port: Relays one more port until the run ends. It must then be added to `ports`.
        allows_user_namespaces: Whether commands can nest user namespaces, with which they could
            change the `write_protected` paths inside `writable`.
        has_private_tmp: See `SandboxAdditions`.
    """

    directory: str
    scratch: str
    control: str
    writable: tuple[str, ...]
    write_protected: tuple[str, ...]
    readable: tuple[str, ...]
    hidden: tuple[str, ...]
    hosts: tuple[str, ...]
    ports: tuple[int, ...] = ()
    environment: Mapping[str, str]
    startup: str = ""
    forward_port: Callable[[int], None] | None = None
    allows_user_namespaces: bool = False
    has_private_tmp: bool = False


@record(kw_only=True)
class SandboxAdditions:
    """The parts of a policy that a repository's commands or an agent need beyond the default.

    Attributes:
        home: An existing directory that serves as HOME and outlives the run, or "".
        writable: Further existing directories that can be written.
        hosts: Further hosts that the owner has approved.
        ports: The TCP ports of this machine that the owner has approved.
        clone: The user's own clone of the repository on this machine, or "".
        private: Further directories that stay hidden whatever the settings say.
        registries: The package registries that can be reached, each with the user's mirrors.
        has_private_tmp: Whether `/tmp` can be written on Linux, although its files vanish. Builds,
            tests and MCP servers often name that directory, and no model can make them adapt.
    """

    home: str = ""
    writable: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    clone: str = ""
    private: tuple[str, ...] = ()
    registries: tuple[str, ...] = ALL_REGISTRIES
    has_private_tmp: bool = False


NO_ADDITIONS = SandboxAdditions()


@contextmanager
def open_sandbox(
    peer: LocalPeer,
    name: str,
    directory: str,
    *,
    git_directory: str | None = None,
    inputs: Sequence[str] = (),
    programs: Sequence[str] = (),
    additions: SandboxAdditions = NO_ADDITIONS,
) -> Iterator[Sandbox]:
    """Build the policy for a run and create its temporary directories.

    Args:
        peer: The local peer, whose settings can add readable paths, hosts and variables.
        name: A short label for its temporary directory.
        directory: The working directory.
        git_directory: The git directory of `directory`, if it lies outside that directory.
        inputs: Read-only paths of this task. Unlike other paths, they may be in the peer's home.
        programs: Absolute paths of programs and scripts that may lie outside the toolchains.
        additions: The directories, hosts and ports of the task's repository.

    Raises:
        OSError: The temporary directories cannot be created.
    """
    work = peer.settings[WORK]
    hosts = [*work.hosts.split(), *additions.hosts]
    local_hosts = hosts + [f"{host}:{port}" for host in LOOPBACK_HOSTS for port in additions.ports]
    environment = indexes.configured_indexes(
        indexes.load_index_variables(peer) | os.environ, local_hosts
    )
    mirrors = Mirrors(os.environ, local_hosts)
    locations = [*environment.values(), *chain(*mirrors.locations.values())]
    hosts = [*_list_registry_hosts(additions.registries, environment, mirrors), *hosts]
    tools = toolchains.find_toolchains(os.environ)
    environment |= {**allowed_environment(os.environ, work.env.split()), **tools.variables}
    environment = remove_stored_tokens(peer.folder, environment)
    derived = _list_program_paths(tools.paths, programs, additions)
    derived += indexes.index_paths(locations)
    readable, hidden = _select_readable_paths(peer, derived, additions.private)
    environment |= _skip_hidden_settings(hidden)
    inputs = [os.path.realpath(path) for path in inputs if os.path.exists(path)]
    directory = _resolve_parent(directory)
    git_directories = [_resolve_parent(git_directory)] if git_directory else []
    git_files = (
        [os.path.join(directory, ".git")] if git_directory else _pin_git_directory(directory)
    )

    with (
        open_temporary_directory(
            f"{SANDBOX_FOLDER_PREFIX}{name}-", _locate_temporary_root()
        ) as temporary,
        ExitStack() as relays,
    ):
        scratch, control = os.path.join(temporary, "t"), os.path.join(temporary, "s")
        os.mkdir(scratch)
        os.mkdir(control)
        environment |= protect_kernel_settings(os.path.join(temporary, "b"), environment["PATH"])
        forward_port = cache(partial(_forward_port, relays, control))
        for port in additions.ports:
            forward_port(port)
        home = _resolve_parent(additions.home) if additions.home else scratch
        writable = [directory, *git_directories, scratch, home]
        writable += map(_resolve_parent, additions.writable)
        yield Sandbox(
            directory=directory,
            scratch=scratch,
            control=control,
            writable=tuple(dict.fromkeys(writable)),
            write_protected=(*git_files, *inputs),
            readable=(*readable, *inputs, control),
            hidden=tuple(hidden),
            hosts=tuple(dict.fromkeys(hosts)),
            ports=additions.ports,
            # Agent programs inherit these outside the sandbox, with only HOME and TMPDIR replaced.
            # No other variable may therefore name a directory that the sandbox can write.
            environment=environment | {"HOME": home, "TMPDIR": scratch},
            startup=build_link_script(readable)
            + build_startup_script(
                redirect_variables(environment, resolve_clone(additions.clone), directory),
                tools.files,
                [*tools.linked_paths, *_list_configured_paths(peer)],
                mirrors,
                list_direct_hosts(hosts),
            ),
            forward_port=forward_port,
            has_private_tmp=additions.has_private_tmp,
        )


@contextmanager
def open_bare_sandbox(
    peer: LocalPeer,
    directory: str,
    inputs: str,
    programs: Sequence[str],
    additions: SandboxAdditions,
) -> Iterator[Sandbox]:
    """Like `open_sandbox`, but without registries, mirrors and the grants in the settings.

    It can only start programs. Of `additions`, only `hosts` and `private` apply.
    """
    tools = toolchains.find_toolchains(os.environ)
    paths = _list_program_paths(tools.paths, programs, NO_ADDITIONS)
    readable, hidden = _select_readable_paths(peer, paths, additions.private, is_bare=True)
    environment = {**allowed_environment(os.environ, ()), **tools.variables}
    inputs = os.path.realpath(inputs)
    prefix = f"{SANDBOX_FOLDER_PREFIX}turn-"
    with open_temporary_directory(prefix, _locate_temporary_root()) as root, ExitStack() as relays:
        scratch, control = os.path.join(root, "t"), os.path.join(root, "s")
        os.mkdir(scratch)
        os.mkdir(control)
        environment |= protect_kernel_settings(os.path.join(root, "b"), environment["PATH"])
        startup = build_startup_script(
            {}, {}, tools.linked_paths, Mirrors({}, []), list_direct_hosts(additions.hosts)
        )
        yield Sandbox(
            directory=directory,
            scratch=scratch,
            control=control,
            writable=(directory, scratch),
            write_protected=(inputs,),
            readable=(*readable, inputs, control),
            hidden=tuple(hidden),
            hosts=additions.hosts,
            environment=environment | {"HOME": scratch, "TMPDIR": scratch},
            startup=build_link_script(readable) + startup,
            forward_port=cache(partial(_forward_port, relays, control)),
        )


def _list_registry_hosts(
    registries: Iterable[str], index_variables: Mapping[str, str], mirrors: Mirrors
) -> Iterator[str]:
    """Yield the public hosts of some registries, and those of the user's mirrors of them."""
    for registry in registries:
        prefixes = VARIABLE_PREFIXES.get(registry, ())
        values = [value for name, value in index_variables.items() if name.startswith(prefixes)]
        yield from REGISTRY_HOSTS[registry]
        yield from indexes.index_hosts([*values, *mirrors.locations.get(registry, ())])


def _forward_port(relays: ExitStack, control: str, port: int) -> None:
    relays.enter_context(relay_port(locate_socket(control, port), "localhost", port))


def _skip_hidden_settings(hidden: Sequence[str]) -> dict[str, str]:
    """Return the variable that keeps git from failing on settings which it cannot read."""
    return {"GIT_CONFIG_NOSYSTEM": "1"} if "gitconfig" in map(os.path.basename, hidden) else {}


def list_direct_hosts(hosts: Sequence[str]) -> list[str]:
    """Return the loopback names that lead to the sandbox itself, given its allowed hosts."""
    proxied_hosts = {*hosts, *(host.rpartition(":")[0].strip("[]") for host in hosts)}
    return [host for host in LOOPBACK_HOSTS if host not in proxied_hosts]


def list_separate_mounts(sandbox: Sandbox) -> list[str]:
    """Return the readable paths, with a link split into its parts if its target hides any.

    Codex mounts the target again under the link's name, where nothing would be hidden.
    """
    visible = [*map(os.path.realpath, sandbox.readable)]

    def split(path: str, *, may_descend: bool) -> Iterator[str]:
        target = os.path.realpath(path)
        if path == target:
            yield path
        elif not any(has_prefix(hidden, [target]) for hidden in sandbox.hidden):
            if find_innermost(target, [*visible, *sandbox.hidden]) in visible:
                yield path
        elif may_descend:
            for part in filter(os.path.exists, match_paths(path, "*", ".*")):
                yield from split(part, may_descend=not os.path.islink(part))

    return [part for path in sandbox.readable for part in split(path, may_descend=True)]


def _list_configured_paths(peer: LocalPeer) -> list[str]:
    paths = map(os.path.expanduser, split_command(peer.settings[WORK].read))
    return list(filter(os.path.exists, paths))


def _pin_git_directory(directory: str) -> list[str]:
    """Return the file to protect in a checkout's `.git`, which then cannot be moved or replaced."""
    path = os.path.join(directory, ".git", GIT_PIN_FILE)
    return [path] if os.path.realpath(path) == path and os.path.isfile(path) else []


def _list_program_paths(
    toolchain_paths: Sequence[str], programs: Sequence[str], additions: SandboxAdditions
) -> list[str]:
    """Return the paths of the toolchains outside the user's sources, and those of some programs."""
    clone = resolve_clone(additions.clone)
    paths = [path for path in toolchain_paths if not is_source_path(path, clone)]
    return paths + [path for program in programs for path in toolchains.program_paths(program)]


def _select_readable_paths(
    peer: LocalPeer,
    tool_paths: Sequence[str],
    private_paths: Sequence[str] = (),
    *,
    is_bare: bool = False,
) -> tuple[list[str], list[str]]:
    """Return the readable paths, and the private paths inside them that must be hidden again."""
    peer_paths = [*_peer_paths(peer), *_resolve_existing(private_paths)]
    secret_paths = [*peer_paths, *_credential_paths(peer)]
    user_home = os.path.realpath(os.path.expanduser("~"))
    system = toolchains.system_directories()
    granted = [] if is_bare else _list_configured_paths(peer)
    configured = [path for path in granted if not _is_below(path, peer_paths)]
    derived = [
        path
        for path in tool_paths
        if not _is_below(path, secret_paths) and not has_prefix(user_home, [os.path.realpath(path)])
    ]
    # The other runs keep their logins and the sockets of their tools there.
    temporary_root = _locate_temporary_root()
    paths = [path for path in (*derived, *configured) if os.path.realpath(path) != temporary_root]
    exclusions = Exclusions([path for path in derived if path in paths], system, os.environ)
    named_by_owner = {os.path.realpath(path) for path in configured} - {temporary_root}
    projects = [path for path in exclusions.projects if not has_prefix(path, named_by_owner)]
    # A user's home can lie inside a system directory, as service accounts under /opt do.
    private = {*secret_paths, user_home, temporary_root, *exclusions.settings, *projects}
    private -= named_by_owner
    paths = [path for path in paths if os.path.realpath(path) not in private]
    resolved = {*map(os.path.realpath, paths)}
    kept = [path for path in exclusions.kept if not _is_below(path, secret_paths)]
    readable = list(system)
    visible = [*map(os.path.realpath, system)]
    hidden: list[str] = []
    # Parents come first, and a path is listed only if it differs from its surroundings.
    for path in sorted({*resolved, *private, *kept}):
        is_visible = find_innermost(path, [*visible, *hidden]) in visible
        if path in private:
            if is_visible:
                hidden.append(path)
        elif not is_visible and (path in resolved or os.path.dirname(path) in hidden):
            readable.append(path)
            visible.append(path)
    # A link on the way to a path is hidden unless the sandbox is given that spelling too.
    # Parents come first again, because bubblewrap cannot mount onto a link that is already visible.
    for path in sorted(paths):
        if find_innermost(path, [*readable, *hidden]) not in readable:
            readable.append(path)
    return readable, hidden


def list_private_paths(peer: LocalPeer) -> list[str]:
    """Return the resolved paths of the peer's own data and of the user's known credentials."""
    return [*_peer_paths(peer), *_credential_paths(peer)]


def _peer_paths(peer: LocalPeer) -> list[str]:
    """Return the peer's home, the default home and the shared folders of all their identities."""
    homes = [get_home_root(peer.folder)] if peer.folder else []
    with suppress(UsageError):
        homes.append(get_default_home())
    shares = [peer.identity.share]
    for home in homes:
        for part in ("peers", "stewards"):
            shares += [identity.share for _, identity in list_identities(home, part, errors=[])]
    directories = [get_share_directory(share) for share in shares]
    # git finds a repository whose URL lacks this suffix.
    directories += [f"{get_share_directory(share)}.git" for share in shares if is_git_url(share)]
    return _resolve_existing([*homes, *directories])


def _credential_paths(peer: LocalPeer) -> list[str]:
    logins = [path for program in list_programs() for path in program.login_paths]
    paths = [os.path.expanduser(f"~/{name}") for name in (*CREDENTIAL_PATHS, *logins)]
    paths += list_account_paths(peer, os.environ)
    # Each of these settings holds either the name of a variable or the path of a file.
    paths += map(
        os.path.expanduser, (*list_key_sources(peer.settings), *list_token_sources(peer.settings))
    )
    for pattern in SYSTEM_SECRETS:
        paths += [path for path in glob.glob(pattern) if os.access(path, os.R_OK)]
    return _resolve_existing(paths)


def _resolve_existing(paths: Iterable[str]) -> list[str]:
    return [
        os.path.realpath(path) for path in paths if os.path.isabs(path) and os.path.exists(path)
    ]


def _resolve_parent(path: str) -> str:
    """Resolve the links in a path, except in its last component, which an agent has written."""
    parent, name = os.path.split(os.path.abspath(path))
    return os.path.join(os.path.realpath(parent), name)


def _is_below(path: str, directories: Iterable[str]) -> bool:
    """Return whether a path leads to one of the resolved directories, or into one."""
    return has_prefix(os.path.realpath(path), directories)


def _locate_temporary_root() -> str:
    return os.path.realpath(_TEMPORARY_ROOT or tempfile.gettempdir())


def allow_endpoints(sandbox: Sandbox, urls: Iterable[str]) -> Sandbox:
    """Return a policy that can also connect to the host and port of each URL.

    A port of this machine is forwarded where possible. Going through the proxy instead would keep
    the agent's commands from reaching the servers that they start themselves.

    Raises:
        UsageError: A URL is not a valid HTTP address.
        OSError: A port cannot be forwarded.
    """
    hosts = list(sandbox.hosts)
    ports = list(sandbox.ports)
    for host, port in map(_split_endpoint, urls):
        can_listen = CAN_FORWARD_PORTS and port >= MIN_PORT and port not in PROXY_PORTS
        if host in LOOPBACK_HOSTS and can_listen and sandbox.forward_port is not None:
            sandbox.forward_port(port)
            ports.append(port)
        else:
            hosts.append(f"[{host}]:{port}" if ":" in host else f"{host}:{port}")
    return replace(sandbox, hosts=tuple(dict.fromkeys(hosts)), ports=tuple(dict.fromkeys(ports)))


def _split_endpoint(url: str) -> tuple[str, int]:
    try:
        parts = urlsplit(url)
        host = parts.hostname or ""
        port = parts.port or _DEFAULT_PORTS[parts.scheme]
    except KeyError, ValueError:
        host = ""
    if not _HOST.fullmatch(host):
        # The URL is not shown, because it may include a password.
        raise UsageError(
            "the base URL of the agent's model is invalid; write it as https://HOST/PATH in the "
            "agent's settings"
        )
    return host, port

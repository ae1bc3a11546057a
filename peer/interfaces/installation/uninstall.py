"""Reverse a machine's setup, and on request delete its data.

The steps come from the schedulers, the agents' settings and the process table, so they also work
if the home is damaged or gone. Only files with this program's names are deleted. The only shared
folder that is ever deleted is the default one, which no other machine uses.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import pairwise, product
from typing import NamedTuple

from peer.agents.connections.kept_servers import stop_kept_servers
from peer.agents.runner.launcher import TURN_LOCK, end_dead_turn
from peer.engines.connect.connections import find_connection, is_connected
from peer.engines.connect.connector import Connector, list_connectors
from peer.engines.connect.install import apply_changes, plan_changes
from peer.engines.environment import RECORD_FILE
from peer.engines.sandbox.launch import tools_directory
from peer.engines.selection.ranking import record_connection
from peer.home import keys, lock, marks
from peer.home.agent_access import FORMER_HOME
from peer.home.extension_points import list_hooks
from peer.home.keychain import KeychainError
from peer.home.local_peer import open_peer
from peer.home.storage import paths, state_keys
from peer.interfaces.installation.network import (
    JOURNAL_FILE,
    delete_network_files,
    get_local_share,
    is_local_share,
)
from peer.membership.stewards.steward_keys import delete_keychain_entries, list_keychain_entries
from peer.platform import processes
from peer.platform.deletion import delete_tree
from peer.service.daemon.hand_back import hand_back_work_in
from peer.service.daemon.warm_start import PREPARED_MODULE
from peer.service.hooks import ServiceHooks
from peer.service.scheduling import service, systemd
from peer.service.scheduling.host import Host
from peer.service.scheduling.install import list_jobs, remove_schedule
from peer.service.tick.channels import CHAT_MODULE, PING_MODULE
from peer.trust.governance.home_peers import inspect_reach
from soma_protocol.errors import HomeError, HumanNeededError, SomaError

_HASH = "[0-9a-f]" * 8
_DATA_PATTERNS = (
    f"peers/*.{_HASH}",
    "peers/schedule.lock",
    "peers/agents.lock",
    f"stewards/*.{_HASH}",
    f"git/{_HASH}{_HASH}*",
    JOURNAL_FILE,
    lock.SETUP_LOCK,
    lock.SERVICE_LOCK,
    service.STATUS_FILE,
    service.LOG_FILE,
    RECORD_FILE,
    "connections/*-hooks",
    # Version 0.4 wrote these.
    f"plugins/*-{_HASH}",
    "connections/state.json*",
    "connections/lock",
)
_STOP_TIMEOUT_MS = 5_000


class UninstallStep(NamedTuple):
    """One change of `peer uninstall`.

    Attributes:
        description: The change, in the imperative.
        apply: Makes it, and may return the steps that are left for the user.
        deletes_data: Whether it is skipped after an error.
    """

    description: str
    apply: Callable[[], list[str] | None]
    deletes_data: bool = False


def plan_uninstall(home: str, *, purge: bool) -> list[UninstallStep]:
    """Return the steps that reverse the setup of a home, and with `purge` delete its data."""
    steps = list(_plan_disconnection(home))
    jobs = list(list_jobs())
    steps += [
        UninstallStep(f"remove the {job.scheduler.name} job {job.label}", job.remove)
        for job in jobs
        if job.belongs_to(home) or not os.path.isdir(job.home)
    ]
    candidates = product(_list_peer_folders(home), (marks.SCHEDULED, marks.ENABLED))
    if any(marks.has_mark(*mark) for mark in candidates) or _find_processes(home):
        description = "stop the service and its processes, which interrupts running work"
        steps.append(UninstallStep(description, partial(_stop_processes, home)))
    if all(job.belongs_to(home) or not os.path.isdir(job.home) for job in jobs):
        if os.path.exists(os.path.join(home, systemd.LINGER_FILE)):
            restore = partial(systemd.restore_lingering, Host(os.environ), home)
            steps.append(UninstallStep("undo `loginctl enable-linger`", restore))
        steps += _plan_sandbox_removal()
    if purge and os.path.isdir(home):
        description = f"delete the keys, messages, insights, tasks and snapshots in {home}"
        steps.append(UninstallStep(description, partial(_purge_home, home), deletes_data=True))
    if purge and os.path.isdir(share := get_local_share(home)) and not os.path.islink(share):
        description = f"delete the local network in {share}"
        steps.append(UninstallStep(description, partial(_purge_share, share), deletes_data=True))
    return steps


def apply_uninstall(home: str, steps: list[UninstallStep]) -> tuple[list[str], list[str]]:
    """Apply a home's steps, and return the errors and the steps that are left for the user.

    After an error no data is deleted, because the next attempt needs the agents' saved settings.
    """
    errors: list[str] = []
    todo: list[str] = []
    for step in steps:
        if not (step.deletes_data and errors):
            try:
                todo += step.apply() or []
            except (SomaError, OSError) as error:
                errors.append(f"could not {step.description}: {error}")
    with suppress(HomeError):
        if not (todo or errors) and _is_in_use(home):
            todo.append("stop `peer run` and `peer web`, and close your agents' sessions")
    return errors, todo


def list_departure_warnings(home: str) -> Iterator[str]:
    """Yield a warning for each duty of a home's peers that no other member takes over."""
    for folder, identity in paths.list_identities(home, "peers", errors=[]):
        with suppress(SomaError):  # A damaged home must not prevent its removal.
            peer = open_peer(folder, identity, defer_key=True)
            with closing(peer.home):
                for name in peer.home.state.list_suffixes(state_keys.STANDBY):
                    yield (
                        f"this machine is the standby of {name}; to choose another, run "
                        f"`peer agent move {name} DIR --standby` there"
                    )
                for hooks in list_hooks(ServiceHooks):
                    yield from hooks.list_departure_warnings(peer)


def list_purge_warnings(home: str) -> Iterator[str]:
    """Yield a warning for each thing in a home that cannot be recovered after its deletion."""
    errors: list[HomeError] = []
    for folder, steward in paths.list_identities(home, "stewards", errors=errors):
        if not keys.has_backup(folder, steward.key):
            text = f"there is no backup of the key with which {steward.name} admits members"
            is_shared = inspect_reach(home, steward)[1]
            yield f"{text}; save it with `peer steward backup DIR`" if is_shared else text
    is_damaged = False
    for folder, identity in paths.list_identities(home, "peers", errors=errors):
        try:
            peer = open_peer(folder, identity, defer_key=True)
            with closing(peer.home):
                for hooks in list_hooks(ServiceHooks):
                    yield from hooks.list_purge_warnings(peer)
        except SomaError:
            is_damaged = True
    if errors or is_damaged:
        yield "the home is damaged, and may hold unmerged work or the only steward key"
    if os.path.isdir(former_home := os.path.join(home, FORMER_HOME)):
        yield from list_purge_warnings(former_home)


def set_aside_local_network(home: str) -> None:
    """Stop a home's local network, and move its identities to a home of their own inside it."""
    _stop_processes(home)
    roles: tuple[paths.IdentityRole, ...] = ("stewards", "peers")
    for role in roles:
        for folder, identity in paths.list_identities(home, role):
            if is_local_share(home, identity.share):
                if role == "peers":
                    remove_schedule(folder)
                parent = os.path.join(home, FORMER_HOME, role)
                paths.make_private_folder(parent)
                os.rename(folder, os.path.join(parent, os.path.basename(folder)))


def _glob(directory: str, pattern: str) -> list[str]:
    return glob.glob(os.path.join(glob.escape(directory), pattern))


def _list_peer_folders(home: str) -> list[str]:
    return _glob(home, _DATA_PATTERNS[0])


def _plan_sandbox_removal() -> Iterator[UninstallStep]:
    if os.path.isdir(tools := tools_directory()):
        description = f"delete the sandbox in {tools}"
        yield UninstallStep(description, lambda: delete_tree(tools))


def _plan_disconnection(home: str) -> Iterator[UninstallStep]:
    """Yield a step for each agent program whose hooks may name a home."""
    for agent in list_connectors():
        with suppress(SomaError):  # The step reports an unreadable file.
            if not is_connected(agent, home):
                continue
        yield UninstallStep(f"disconnect {agent.title}", partial(_disconnect, home, agent))


def _disconnect(home: str, agent: Connector) -> None:
    connection = find_connection(agent)
    address = connection.address if connection else agent.name
    apply_changes(agent, plan_changes(agent, home, address, remove=True))
    for folder, identity in paths.list_identities(home, "peers", errors=[]):
        with suppress(SomaError):  # A damaged home must not prevent its removal.
            peer = open_peer(folder, identity, defer_key=True)
            with closing(peer.home):
                record_connection(peer, agent.name, is_connected=False)


def _find_processes(home: str) -> list[int]:
    """Return the PIDs of a home's services, workers, turns, senders and scheduled ticks."""
    names = [name for hooks in list_hooks(ServiceHooks) for name in hooks.background_commands]
    modules = [
        "peer.agents.runner",
        "peer.agents.runner.sender",
        PREPARED_MODULE,
        CHAT_MODULE,
        PING_MODULE,
        *(name for name in names if "." in name),
    ]
    pids = []
    for pid in processes.list_pids():
        command = processes.read_command_line(pid)
        match command[command.index("peer") + 1 :] if "peer" in command else []:
            case [_, "--scheduled" | "--service", "--home", path] if paths.is_same_path(path, home):
                pids.append(pid)
            case [name, "--home", path, *_] if name in names and paths.is_same_path(path, home):
                pids.append(pid)
        for module, path in pairwise(command):
            if module in modules and paths.is_same_path(paths.get_home_root(path), home):
                pids.append(pid)
    return pids


def _stop_processes(home: str) -> None:
    for folder in _list_peer_folders(home):
        service.disable_service(folder)
        hand_back_work_in(folder)
        with suppress(SomaError):  # The signals below end a keeper that does not obey.
            stop_kept_servers(folder)
    for signal_number in (processes.TERMINATE, processes.KILL):
        for pid in _find_processes(home):
            processes.signal_process(pid, signal_number)
        if service.wait_until(lambda: not _find_processes(home), _STOP_TIMEOUT_MS):
            break
    else:
        raise SomaError("a worker is still running", "try again")
    for folder in _list_peer_folders(home):
        _clean_up(folder)


def _clean_up(folder: str) -> None:
    """End what the killed processes of the peer in a directory have left, even if it is damaged."""
    with ExitStack() as cleanup:
        peer = None
        with suppress(SomaError):
            peer = open_peer(folder, paths.read_identity(folder), defer_key=True)
            cleanup.callback(peer.home.close)
            # A killed process loses its command line before the system releases its locks.
            service.wait_until(lambda: not lock.is_held(folder, TURN_LOCK), _STOP_TIMEOUT_MS)
            end_dead_turn(peer)
        for hooks in list_hooks(ServiceHooks):
            with suppress(SomaError):
                hooks.clean_up(folder, peer)


def _is_in_use(home: str) -> bool:
    return any(
        lock.is_held(folder, lock.DAEMON_LOCK)
        or lock.is_held(folder, lock.WEB_LOCK)
        or any(hooks.is_in_use(folder) for hooks in list_hooks(ServiceHooks))
        for folder in _list_peer_folders(home)
    )


def _purge_home(home: str) -> list[str]:
    if _is_in_use(home):
        raise HumanNeededError("a session, `peer run` or `peer web` still uses them; close it")
    former_home = os.path.join(home, FORMER_HOME)
    has_former_home = os.path.isdir(former_home) and not os.path.islink(former_home)
    todo = _purge_home(former_home) if has_former_home else []
    try:
        delete_keychain_entries(home)
    except KeychainError as error:
        entries = ", ".join(sorted(list_keychain_entries(home)))
        todo.append(f"delete {entries} from the keychain ({error.problem})")
    extra_patterns = [name for hooks in list_hooks(ServiceHooks) for name in hooks.home_files]
    for pattern in (*_DATA_PATTERNS, *extra_patterns):
        for path in _glob(home, pattern):
            delete_tree(path)
        with suppress(OSError):  # It still has other files.
            os.rmdir(os.path.join(home, os.path.dirname(pattern)))
    return todo + _remove_if_empty(home)


def _purge_share(share: str) -> list[str]:
    delete_network_files(share)
    return _remove_if_empty(share)


def _remove_if_empty(directory: str) -> list[str]:
    with suppress(OSError):
        os.rmdir(directory)
    is_left = os.path.isdir(directory) and os.listdir(directory)
    return [f"check the other files in {directory}, which were kept"] if is_left else []

"""Record the environment of the user's shell, and build that of all work in the background.

A home has one record, in a file that only its owner can read. It has four kinds of variables:

- *Connection* variables, such as proxies, certificates and the SSH agent. Every command of the user
  refreshes them, except in a directory for which direnv has changed the shell: they apply to the
  whole home, and some name programs. They are stored with any password that the URL of a proxy has.
- Other *general* ones, such as PATH and the locale. The commands that set up or submit work refresh
  these and the following kinds.
- The *account*: the variables that select an agent's configuration, provider and endpoint. Work
  may keep the account of the shell that submitted it. Any other work uses the latest record.
- *Secrets*, which belong to the account. Only a fingerprint is stored, so a process can tell that
  it lacks one, or has another account's, but it cannot restore it.

Scheduled ticks, the service, turns and workers all get the first two kinds. A value that a process
has inherited from one of the user's shells is dropped unless the record has it too. A value that
only a scheduler sets is kept. Agents never change the record.
`peer.engines.interface.accounts` decides which variables form the account.

Every command loads this module, so it imports little.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from peer.engines.variables import (
    CERTIFICATE_VARIABLES,
    PROXY_VARIABLES,
    TOOLCHAIN_VARIABLES,
    override_environment,
    set_variables,
)
from peer.home.caller import AGENT_MARKERS, PROGRAM_VARIABLE, is_called_by_agent
from peer.home.storage.paths import get_home_root, read_private, write_private
from soma_protocol.errors import HomeError
from soma_protocol.records import NamedTuple

if TYPE_CHECKING:
    from subprocess import Popen

    from peer.home.local_peer import LocalPeer

RECORD_FILE = "environment.json"  # In the home.
PRIVATE_NAMES_VARIABLE = "PEER_PRIVATE_NAMES"  # The variables that are one agent's own logins.
# These are never made absolute, even if the current directory has a file with that name.
_NON_PATH_NAMES = (*PROXY_VARIABLES, "GIT_SSH", "GIT_SSH_COMMAND")
# These name sockets that end with the user's login session.
_LOGIN_SESSION_NAMES = ("SSH_AUTH_SOCK", "DBUS_SESSION_BUS_ADDRESS", "XDG_RUNTIME_DIR")
# Each list is explicit, so that no variable with a secret in it is stored by accident.
_CONNECTION_NAMES = (
    *CERTIFICATE_VARIABLES,
    *PROXY_VARIABLES,
    *_LOGIN_SESSION_NAMES,
    *"""
    AWS_CA_BUNDLE GIT_SSL_CAPATH GIT_SSL_CERT GIT_SSL_KEY GIT_PROXY_SSL_CAINFO GIT_SSH
    GIT_SSH_COMMAND GIT_CONFIG_GLOBAL NETRC XDG_CONFIG_HOME XDG_DATA_HOME
    """.split(),  # noqa: SIM905 - a literal would take one line for each name
)
_GENERAL_NAMES = frozenset(
    (
        *TOOLCHAIN_VARIABLES,
        *"""
        PATH USER LOGNAME SHELL LANG LANGUAGE LC_ALL LC_COLLATE LC_CTYPE LC_MESSAGES
        XDG_CACHE_HOME XDG_STATE_HOME XDG_CONFIG_DIRS XDG_DATA_DIRS
        ASDF_DATA_DIR ASDF_CONFIG_FILE MISE_DATA_DIR MISE_CONFIG_DIR MISE_ENV
        FNM_DIR NODENV_ROOT NODENV_VERSION NVM_BIN PNPM_HOME VOLTA_HOME BUN_INSTALL
        PYENV_VERSION RBENV_ROOT RBENV_VERSION RUSTUP_TOOLCHAIN CARGO_HOME GOPATH SDKMAN_DIR
        GEM_HOME GEM_PATH PYTHONUSERBASE UV_PYTHON_INSTALL_DIR
        """.split(),  # noqa: SIM905
    )
)
_SCHEDULER_NAMES = ("HOME", "USERPROFILE", "APPDATA", "LOCALAPPDATA", "PROGRAMDATA", "SYSTEMROOT")
# A background process must not seem to be a user's shell, or select the peer of one.
_TERMINAL_NAMES = ("TERM", "TMUX", "SHLVL", "PEER_NAME", "PEER_NETWORK", PROGRAM_VARIABLE)
_MAX_SEEN_VALUES = 500
# A fingerprint tells a user's few keys apart, but is too short to confirm a guessed one.
_FINGERPRINT_DIGITS = 6


class Account(NamedTuple):
    """The part of a shell's environment that decides as which user an agent program logs in.

    Attributes:
        variables: The values that are not secret, by name.
        secrets: The fingerprints of the secret ones, by name.
    """

    variables: dict[str, str]
    secrets: dict[str, str]


class _Record(NamedTuple):
    """The stored environment.

    Attributes:
        connection: The connection variables of the latest shell.
        general: The general variables of the latest shell that set up or submitted work.
        account: That shell's account, as JSON, or "" if there is none.
        seen: The fingerprints of the values that the user's shells have had, oldest first.
        from_terminal: Whether a person at a terminal made the record.
    """

    connection: dict[str, str]
    general: dict[str, str]
    account: str = ""
    seen: tuple[str, ...] = ()
    from_terminal: bool = False


def record_user_environment(peer: LocalPeer) -> None:
    """Replace the recorded environment with this process's, if the user's shell started it."""
    from peer.engines.sandbox.account_paths import record_account_paths
    from peer.engines.sandbox.indexes import record_index_variables
    from peer.engines.state_keys import ENGINES_STAMP

    home = _get_home(peer)
    if home is None or is_called_by_agent():
        return
    previous = _load_record(home)
    is_user_shell = _is_user_shell(previous)
    record_account_paths(peer, os.environ)
    if not is_user_shell:
        return
    record_index_variables(peer)
    if peer.home.state.has(ENGINES_STAMP):
        with peer.home.transaction(durable=False):
            peer.home.state.delete(ENGINES_STAMP)
    general, account = _split_environment(peer)
    if peer.folder and len(os.listdir(os.path.dirname(peer.folder))) > 1:
        # Another peer of the home may have declared a secret, which this shell still has.
        for name, fingerprint in load_account(peer, "").secrets.items():
            if name in os.environ and _hash_value(name, os.environ[name]) == fingerprint:
                account.secrets[name] = fingerprint
    names = [*general, *account.variables, *account.secrets]
    if "PATH" in general:  # fnm gives each shell a link that disappears when the user logs out.
        general["PATH"] = os.pathsep.join(
            os.path.realpath(entry) if "fnm_multishells" in entry else entry
            for entry in general["PATH"].split(os.pathsep)
        )
    record = _Record({}, general, _encode_account(account), previous.seen, _is_at_terminal())
    _save_record(home, record, previous, names)


def refresh_connection(home: str) -> None:
    """Update the connection variables of a home's record, if the user's shell started this."""
    record = _load_record(home)
    is_stale = record.general and record.connection != _read_connection()
    if is_stale and not is_called_by_agent() and _is_user_shell(record):
        _save_record(home, record, record, [])


def load_connection(home: str) -> dict[str, str]:
    """Return the recorded connection variables of a home."""
    return _load_record(home).connection


def apply_user_environment(home: str, *, keep_own: bool = False) -> None:
    """Give this process the recorded connection and general variables for the rest of its life.

    Args:
        home: The home with the record.
        keep_own: Whether to add only missing variables, and none in the user's own shell.
    """
    record = _load_record(home)
    changes = _list_general_changes(record)
    if keep_own:
        has_same_path = record.general.get("PATH") == os.environ.get("PATH")
        missing = changes.keys() - os.environ.keys()
        changes = {
            name: changes[name] for name in (missing if has_same_path else {*missing, "PATH"})
        }
        if not changes or is_called_by_agent() or _is_user_shell(record):
            return
    set_variables(changes)


def build_rehearsal_environment(home: str | None = None) -> dict[str, str]:
    """Return the variables of a scheduled tick after a logout, starting from an empty environment.

    Args:
        home: The home whose record applies, or None for the record that this shell would make.
    """
    record = _Record(_read_connection(), _read_general()) if home is None else _load_record(home)
    own = {name: os.environ[name] for name in _SCHEDULER_NAMES if name in os.environ}
    variables = {"PATH": os.defpath} | own | record.general | record.connection
    return {name: value for name, value in variables.items() if name not in _LOGIN_SESSION_NAMES}


def start_user_process(home: str, command: Sequence[str], directory: str) -> Popen[bytes]:
    """Start a detached process of a home. It is the user's, even if an agent calls.

    Raises:
        OSError: The program cannot be started.
    """
    return start_background_process(command, directory, build_user_environment(home))


def build_user_environment(home: str) -> dict[str, str]:
    """Return the environment of a process from `start_user_process`."""
    from peer.home.config.settings import effective_environment

    record = _load_record(home)
    dropped = {*AGENT_MARKERS, *_TERMINAL_NAMES, *_list_session_variables()}
    dropped |= {PRIVATE_NAMES_VARIABLE, *os.environ.get(PRIVATE_NAMES_VARIABLE, "").split()}
    if is_called_by_agent() and record.general:  # Only values that a user's shell has had remain.
        names = {*_CONNECTION_NAMES, *_GENERAL_NAMES, *_classify_variables(None)}
        dropped |= {name for name in names & os.environ.keys() if not _is_seen(name, record)}
    inherited = effective_environment(os.environ)
    environment = {name: value for name, value in inherited.items() if name not in dropped}
    changed = environment | _list_general_changes(record, environment)
    return {name: value for name, value in changed.items() if value is not None}


def start_background_process(
    command: Sequence[str], directory: str, variables: dict[str, str]
) -> Popen[bytes]:
    """Start a detached process. Only this loads `subprocess`, which `peer inbox` cannot afford."""
    from peer.platform import process_trees

    return process_trees.start_background_process(command, directory, variables)


def encode_shell_account(peer: LocalPeer) -> str:
    """Return the account of the shell that started this process, or "" for the recorded one.

    A script that selects no account means the recorded one. An agent's environment is filtered by
    its program and controlled by the agent, so it never counts.
    """
    if is_called_by_agent():
        return ""
    account = _split_environment(peer)[1]
    is_selected = any(not name.startswith("XDG_") for name in account.variables)
    is_known = is_selected or _is_user_shell(_load_record(_get_home(peer)))
    return _encode_account(account) if is_known else ""


def load_account(peer: LocalPeer, work_account: str) -> Account:
    """Decode a result of `encode_shell_account`, or for "" return the latest record's account."""
    return Account(*json.loads(work_account or _load_record(_get_home(peer)).account or "[{}, {}]"))


def get_search_path(peer: LocalPeer) -> str:
    """Return the user's recorded PATH followed by this process's PATH, without duplicates."""
    return _join_search_paths(_load_record(_get_home(peer)), os.environ)


@contextmanager
def use_user_environment(peer: LocalPeer, work_account: str | None) -> Iterator[None]:
    """Give this process the user's variables, and restore its own afterwards.

    Args:
        peer: The local peer.
        work_account: The argument for `load_account`, or None to leave this process's
            account and secrets unchanged.
    """
    record = _load_record(_get_home(peer))
    general, own = _split_environment(peer)
    changes: dict[str, str | None] = {name: None for name in general if _is_seen(name, record)}
    changes |= _list_general_changes(record)
    if work_account is not None:
        account = load_account(peer, work_account)
        for name in (*own.variables, *own.secrets):
            is_from_shell = _is_seen(name, record)
            if name not in own.secrets:
                is_wrong = is_from_shell or bool(work_account)
            elif work_account and name in account.secrets:
                is_wrong = own.secrets[name] != account.secrets[name]
            else:
                is_wrong = is_from_shell and own.secrets[name] != account.secrets.get(name)
            if is_wrong:
                changes[name] = None
        changes |= account.variables
    with override_environment(changes):
        yield


def list_own_secrets(peer: LocalPeer) -> dict[str, str]:
    """Return the fingerprints of this process's secrets, by name."""
    return _split_environment(peer)[1].secrets


def _list_general_changes(
    record: _Record, environment: Mapping[str, str] = os.environ
) -> dict[str, str | None]:
    """Return the values that a record gives a process, and None for those that are outdated."""
    names = {*_CONNECTION_NAMES, *_GENERAL_NAMES} & environment.keys()
    outdated = dict.fromkeys(name for name in names if _is_seen(name, record))
    search_path = _join_search_paths(record, environment)
    return {**outdated, **record.general, **record.connection, "PATH": search_path}


def _join_search_paths(record: _Record, environment: Mapping[str, str]) -> str:
    """Put the user's PATH first: a scheduler's would select the system's Python or Node.js."""
    paths = (record.general.get("PATH", ""), environment.get("PATH", ""))
    entries = os.pathsep.join(paths).split(os.pathsep)
    return os.pathsep.join(dict.fromkeys(filter(None, entries)))


def _read_connection() -> dict[str, str]:
    """Return this process's connection variables. Other directories need absolute paths."""
    values = {name: os.environ[name] for name in _CONNECTION_NAMES if os.environ.get(name)}
    return {
        name: value
        if name in _NON_PATH_NAMES or not os.path.exists(value)
        else os.path.abspath(value)
        for name, value in values.items()
    }


def _read_general() -> dict[str, str]:
    return {name: os.environ[name] for name in sorted(_GENERAL_NAMES) if os.environ.get(name)}


def _split_environment(peer: LocalPeer) -> tuple[dict[str, str], Account]:
    """Return this process's general variables and its account."""
    general = _read_general()
    account = Account({}, {})
    for name, kind in _classify_variables(peer).items():
        value = os.environ[name]
        if kind == "secret" or _has_credentials(name, value):
            account.secrets[name] = _hash_value(name, value)
        elif kind == "general":
            general[name] = value
        else:
            account.variables[name] = os.path.abspath(value) if kind == "path" else value
    return general, account


def _classify_variables(peer: LocalPeer | None) -> dict[str, str]:
    from peer.engines.interface.accounts import classify_variables

    kinds = classify_variables(peer)
    return {name: kind for name, kind in kinds.items() if name not in _GENERAL_NAMES}


def _list_session_variables() -> Iterator[str]:
    """Yield the names of this process's variables that tie it to an agent's session."""
    from peer.engines.catalog import list_programs

    for program in list_programs():
        yield from (program.shell_variable, program.pid_variable, program.session_id_variable)
        prefixes = tuple(program.session_variable_prefixes)
        yield from (name for name in os.environ if name.startswith(prefixes))


def _has_credentials(name: str, value: str) -> bool:
    """Return whether a variable holds a URL with a user name or a query, or a key in JSON form."""
    is_url = "_URL" in name or name.endswith("_ENDPOINT")
    return bool(is_url and {"@", "?"} & set(value)) or value.lstrip().startswith(("{", "-----"))


def _hash_value(name: str, value: str) -> str:
    import hashlib

    return hashlib.sha256(os.fsencode(f"{name}={value}")).hexdigest()[:_FINGERPRINT_DIGITS]


def _encode_account(account: Account) -> str:
    return json.dumps(account, sort_keys=True)


def _is_seen(name: str, record: _Record) -> bool:
    """Return whether one of the user's shells has had this process's value of a variable."""
    return _hash_value(name, os.environ[name]) in record.seen


def _get_home(peer: LocalPeer) -> str | None:
    return peer.folder and get_home_root(peer.folder)


def _load_record(home: str | None) -> _Record:
    """Return a home's record, which is empty if it is missing, damaged or open to other users."""
    if home is not None:
        with suppress(HomeError, ValueError, TypeError):
            data = read_private(os.path.join(home, RECORD_FILE))
            connection, general, account, seen, from_terminal = json.loads(data)
            return _Record(connection, general, account, tuple(seen), from_terminal)
    return _Record({}, {})


def _save_record(home: str, record: _Record, previous: _Record, names: Sequence[str]) -> None:
    """Store a record with this process's connection variables, and remember the named values."""
    connection = _read_connection()
    current = [_hash_value(name, os.environ[name]) for name in sorted({*names, *connection})]
    if previous.general and "DIRENV_DIR" in os.environ:
        connection = previous.connection
    seen = [*(value for value in previous.seen if value not in current), *current]
    record = record._replace(connection=connection, seen=tuple(seen[-_MAX_SEEN_VALUES:]))
    if record != previous:
        write_private(os.path.join(home, RECORD_FILE), json.dumps(record).encode())


def _is_user_shell(record: _Record) -> bool:
    """Return whether this process's environment may replace a record.

    No scheduler has a terminal, so only a terminal replaces a record that was made at one. On a
    machine that is managed by scripts alone, any shell does; schedulers themselves set no SHLVL.
    """
    is_script = not record.from_terminal and "SHLVL" in os.environ
    return is_script or not record.general or _is_at_terminal()


def _is_at_terminal() -> bool:
    from peer.platform.terminal import is_terminal

    has_terminal = os.environ.get("TERM", "dumb") not in ("", "dumb", "unknown")
    has_terminal = has_terminal or is_terminal(sys.stdin)
    return has_terminal and not any(map(os.environ.get, _list_session_variables()))

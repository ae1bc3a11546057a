"""Record the environment of the user's shell, and give it to work in the background.

The commands that set up or submit work record three kinds of variables:

- *General* ones, such as PATH, the locale and proxies. The latest record applies to all work.
- The *account*: the variables that select an agent's configuration, provider and endpoint. Work
  may keep the account of the shell that submitted it. Any other work uses the latest record.
- *Secrets*, which belong to the account. Only a fingerprint is stored, so a process can tell that
  it lacks one, or has another account's, but it cannot restore it.

A value that a process has inherited from one of the user's shells is dropped unless the record has
it too. A value that only a scheduler sets is kept. Agents never change the record.
Extensions decide which variables form the account (`ServiceHooks.classify_variables`).
"""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext
from typing import NamedTuple

from peer.kernel.base.agent_config import is_agent_home
from peer.kernel.base.caller import AGENT_MARKERS, is_called_by_agent
from peer.kernel.base.config.settings import effective_environment
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.extension_points import list_hooks
from peer.kernel.platform.process_trees import start_background_process
from peer.kernel.platform.terminal import is_terminal
from peer.kernel.storage import state_keys
from peer.service.hooks import ServiceHooks, VariableKind
from peer.trust.governance.home_peers import open_host

# Each of these names a file or directory of certificates.
CERTIFICATE_VARIABLES = (
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "PIP_CERT",
    "NODE_EXTRA_CA_CERTS",
    "GIT_SSL_CAINFO",
    "CARGO_HTTP_CAINFO",
)
# Each of these names the installation directory of a toolchain.
TOOLCHAIN_VARIABLES = ("PYENV_ROOT", "NVM_DIR", "RUSTUP_HOME", "GOROOT", "JAVA_HOME", "ASDF_DIR")
PROXY_VARIABLES = (
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
)
# Each list is explicit, so that no variable with a secret in it is stored by accident.
_GENERAL_NAMES = frozenset(
    (
        *CERTIFICATE_VARIABLES,
        *PROXY_VARIABLES,
        *TOOLCHAIN_VARIABLES,
        *"""
        PATH USER LOGNAME SHELL LANG LANGUAGE LC_ALL LC_COLLATE LC_CTYPE LC_MESSAGES
        XDG_CACHE_HOME XDG_STATE_HOME XDG_CONFIG_DIRS XDG_DATA_DIRS XDG_RUNTIME_DIR
        DBUS_SESSION_BUS_ADDRESS AWS_CA_BUNDLE
        ASDF_DIR ASDF_DATA_DIR ASDF_CONFIG_FILE MISE_DATA_DIR MISE_CONFIG_DIR MISE_ENV
        FNM_DIR NODENV_ROOT NODENV_VERSION NVM_BIN PNPM_HOME VOLTA_HOME BUN_INSTALL
        PYENV_VERSION RBENV_ROOT RBENV_VERSION RUSTUP_TOOLCHAIN CARGO_HOME GOPATH SDKMAN_DIR
        GEM_HOME GEM_PATH PYTHONUSERBASE UV_PYTHON_INSTALL_DIR
        """.split(),  # noqa: SIM905 - a literal would take one line for each name
    )
)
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
        general: The general variables of the latest shell.
        account: That shell's account, as JSON, or "" if there is none.
        seen: The fingerprints of the values that the user's shells have had, oldest first.
        from_terminal: Whether a person at a terminal made the record.
    """

    general: dict[str, str]
    account: str = ""
    seen: tuple[str, ...] = ()
    from_terminal: bool = False


def record_user_environment(peer: LocalPeer) -> None:
    """Replace the recorded environment with this process's, if the user's shell started it."""
    if is_called_by_agent():
        return
    previous = _load_record(peer)
    is_user_shell = _is_user_shell(peer, previous)
    for hooks in list_hooks(ServiceHooks):
        hooks.record_environment(peer, is_user_shell=is_user_shell)
    if not is_user_shell:
        return
    general, account = _split_environment(peer)
    names = [*general, *account.variables, *account.secrets]
    current = [_hash_value(name, os.environ[name]) for name in sorted(names)]
    seen = [*(value for value in previous.seen if value not in current), *current]
    if "PATH" in general:  # fnm gives each shell a link that disappears when the user logs out.
        general["PATH"] = os.pathsep.join(
            os.path.realpath(entry) if "fnm_multishells" in entry else entry
            for entry in general["PATH"].split(os.pathsep)
        )
    record = _Record(
        general, _encode_account(account), tuple(seen[-_MAX_SEEN_VALUES:]), _is_at_terminal(peer)
    )
    if record != previous:
        with peer.home.transaction(durable=False):
            peer.home.state.put(state_keys.USER_ENVIRONMENT, json.dumps(record))


def start_user_process(peer: LocalPeer, command: Sequence[str]) -> subprocess.Popen[bytes]:
    """Start a detached process in the peer's directory. It is the user's, even if an agent calls.

    Raises:
        OSError: The program cannot be started.
    """
    environment = dict(effective_environment(os.environ))
    if is_called_by_agent():
        with open_host(peer) if is_agent_home(peer.home) else nullcontext(peer) as host:
            environment = _remove_agent_values(host, environment)
    for name in AGENT_MARKERS:
        environment.pop(name, None)
    return start_background_process(command, peer.folder, environment)


def encode_shell_account(peer: LocalPeer) -> str:
    """Return the account of the shell that started this process, or "" for the recorded one.

    A script that selects no account means the recorded one. An agent's environment is filtered by
    its program and controlled by the agent, so it never counts.
    """
    if is_called_by_agent():
        return ""
    account = _split_environment(peer)[1]
    is_selected = any(not name.startswith("XDG_") for name in account.variables)
    is_known = is_selected or _is_user_shell(peer, _load_record(peer))
    return _encode_account(account) if is_known else ""


def load_account(peer: LocalPeer, work_account: str) -> Account:
    """Decode a result of `encode_shell_account`, or for "" return the latest record's account."""
    return Account(*json.loads(work_account or _load_record(peer).account or "[{}, {}]"))


def get_search_path(peer: LocalPeer) -> str:
    """Return the user's recorded PATH followed by this process's PATH, without duplicates.

    The user's order must win: a scheduler's PATH would select the system's Python or Node.js.
    """
    paths = (_load_record(peer).general.get("PATH", ""), os.environ.get("PATH", ""))
    entries = os.pathsep.join(paths).split(os.pathsep)
    return os.pathsep.join(dict.fromkeys(filter(None, entries)))


def _remove_agent_values(peer: LocalPeer, environment: Mapping[str, str]) -> dict[str, str]:
    """Return an agent's environment without the recordable values that no user's shell has had."""
    record = _load_record(peer)
    general, account = _split_environment(peer)
    names = {*general, *account.variables, *account.secrets} if record.account else set()
    kept = {
        name: value
        for name, value in environment.items()
        if name not in names or _hash_value(name, value) in record.seen
    }
    return kept | record.general


@contextmanager
def use_user_environment(peer: LocalPeer, work_account: str | None) -> Iterator[None]:
    """Give this process the user's variables, and restore its own afterwards.

    Args:
        peer: The local peer.
        work_account: The argument for `load_account`, or None to leave this process's
            account and secrets unchanged.
    """
    record = _load_record(peer)
    general, own = _split_environment(peer)
    changes: dict[str, str | None] = {
        name: None for name, value in general.items() if _hash_value(name, value) in record.seen
    }
    changes |= {**record.general, "PATH": get_search_path(peer)}
    if work_account is not None:
        account = load_account(peer, work_account)
        for name in (*own.variables, *own.secrets):
            is_from_shell = _hash_value(name, os.environ[name]) in record.seen
            if name not in own.secrets:
                is_wrong = is_from_shell or bool(work_account)
            elif work_account and name in account.secrets:
                is_wrong = own.secrets[name] != account.secrets[name]
            else:
                is_wrong = is_from_shell and own.secrets[name] != account.secrets.get(name)
            if is_wrong:
                changes.setdefault(name, None)
        changes |= account.variables
    with override_environment(changes):
        yield


@contextmanager
def override_environment(changes: Mapping[str, str | None]) -> Iterator[None]:
    """Set variables of this process, or unset those whose value is None, until the block ends."""
    previous = {name: os.environ.get(name) for name in changes}
    _set_variables(changes)
    try:
        yield
    finally:
        _set_variables(previous)


def list_own_secrets(peer: LocalPeer) -> dict[str, str]:
    """Return the fingerprints of this process's secrets, by name."""
    return _split_environment(peer)[1].secrets


def _set_variables(values: Mapping[str, str | None]) -> None:
    for name, value in values.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def _split_environment(peer: LocalPeer) -> tuple[dict[str, str], Account]:
    """Return this process's general variables and its account."""
    kinds = _classify_variables(peer)
    general = {}
    account = Account({}, {})
    for name, value in os.environ.items():
        kind = "general" if name in _GENERAL_NAMES else kinds.get(name)
        if not value or kind in (None, "shell"):
            continue
        if kind == "secret" or _has_credentials(name, value):
            account.secrets[name] = _hash_value(name, value)
        elif kind == "general":
            general[name] = value
        else:
            account.variables[name] = os.path.abspath(value) if kind == "path" else value
    return general, account


def _classify_variables(peer: LocalPeer) -> dict[str, VariableKind]:
    kinds: dict[str, VariableKind] = {}
    for hooks in list_hooks(ServiceHooks):
        kinds |= hooks.classify_variables(peer)
    return kinds


def _has_credentials(name: str, value: str) -> bool:
    """Return whether a variable holds a URL with a user name or a query, or a key in JSON form."""
    is_url = name.upper().endswith("_PROXY") or "_URL" in name or name.endswith("_ENDPOINT")
    return bool(is_url and {"@", "?"} & set(value)) or value.lstrip().startswith(("{", "-----"))


def _hash_value(name: str, value: str) -> str:
    return hashlib.sha256(os.fsencode(f"{name}={value}")).hexdigest()[:_FINGERPRINT_DIGITS]


def _encode_account(account: Account) -> str:
    return json.dumps(account, sort_keys=True)


def _load_record(peer: LocalPeer) -> _Record:
    stored = peer.home.state.get(state_keys.USER_ENVIRONMENT)
    if stored is None:
        return _Record({})
    general, account, seen, from_terminal = json.loads(stored)
    return _Record(general, account, tuple(seen), from_terminal)


def _is_user_shell(peer: LocalPeer, record: _Record) -> bool:
    """Return whether this process's environment may replace a record.

    No scheduler has a terminal, so only a terminal replaces a record that was made at one. On a
    machine that is managed by scripts alone, any shell does; schedulers themselves set no SHLVL.
    """
    if _is_at_terminal(peer) or not record.general:
        return True
    return not record.from_terminal and "SHLVL" in os.environ


def _is_at_terminal(peer: LocalPeer) -> bool:
    if "shell" in _classify_variables(peer).values():
        return False
    return os.environ.get("TERM", "dumb") not in ("", "dumb", "unknown") or is_terminal(sys.stdin)

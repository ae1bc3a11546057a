"""Record the environment of the user's shell, and give it to work that a scheduler starts.

The commands that set up or submit work record three kinds of variables:

- *General* ones, such as PATH, the locale and proxies. The latest record applies to every task.
- The *account*: the variables that select an agent's configuration, provider and endpoint. A task
  keeps the account of the shell that submitted it. Any other task uses the latest record.
- *Secrets*, which belong to the account. Only a fingerprint is stored, so a worker can tell that it
  lacks one, or has another account's, but it cannot restore it.

A value that a worker has inherited from one of the user's shells is dropped unless the record has
it too. A value that only a scheduler sets is kept. Agents and tasks never change the record.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import NamedTuple

from peer.extensions.engines.catalog import list_programs
from peer.extensions.engines.sandbox.account_paths import list_path_variables, record_account_paths
from peer.extensions.engines.sandbox.environment import (
    CERTIFICATE_VARIABLES,
    PROXY_VARIABLES,
    TOOLCHAIN_VARIABLES,
    select_variables,
)
from peer.extensions.engines.settings import WORK
from peer.extensions.tasks.storage.options import TaskOrigin
from peer.kernel.base.caller import is_called_by_agent
from peer.kernel.base.local_peer import LocalPeer
from peer.kernel.platform.terminal import is_terminal
from peer.kernel.storage import state_keys
from soma_protocol.records import replace
from soma_protocol.tasks import BUILTIN_METHODS

# Each list is explicit, so that no variable with a secret in it is stored by accident.
_GENERAL_NAMES = frozenset(
    (
        *CERTIFICATE_VARIABLES,
        *PROXY_VARIABLES,
        *TOOLCHAIN_VARIABLES,
        *(name for program in list_programs() for name in program.general_variables),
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
_PATH_NAMES = [name for name, _ in list_path_variables()]
_ACCOUNT_PATTERNS = [pattern for program in list_programs() for pattern in program.account_patterns]
_SECRET_PATTERNS = [pattern for program in list_programs() for pattern in program.secret_patterns]
# The variables of model providers are listed here, because several programs read them.
_ACCOUNT_NAME = re.compile(
    rf"""{"|".join(_PATH_NAMES + _ACCOUNT_PATTERNS)}
    |ANTHROPIC_(\w+_)?(BASE_URL|MODEL|PROJECT_ID|RESOURCE|AWS_REGION)
    |OPENAI_(BASE_URL|ORGANIZATION|ORG_ID|PROJECT|PROJECT_ID)
    |AWS_(PROFILE|DEFAULT_PROFILE|REGION|DEFAULT_REGION|ROLE_ARN|ENDPOINT_URL\w*)
    |GOOGLE_(CLOUD_(PROJECT|PROJECT_ID|QUOTA_PROJECT|LOCATION)|\w+_BASE_URL)
    |GOOGLE_GENAI_(USE_[A-Z]+|API_VERSION)
    |GCLOUD_PROJECT|CLOUD_ML_REGION|VERTEX_REGION_\w+
    |AZURE_(RESOURCE_NAME|TENANT_ID|CLIENT_ID)""",
    re.VERBOSE,
)
_SECRET_NAME = re.compile(
    rf"""{"|".join(_SECRET_PATTERNS)}
    |\w+_API_KEY|\w+_CUSTOM_HEADERS|ANTHROPIC_AUTH_TOKEN|GOOGLE_CLOUD_ACCESS_TOKEN
    |AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|BEARER_TOKEN_BEDROCK)
    |AZURE_CLIENT_SECRET""",
    re.VERBOSE,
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
        account: That shell's account, encoded as in a task's options, or "" if there is none.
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
    record_account_paths(peer, os.environ)
    previous = _load_record(peer)
    if not _is_user_shell(previous):
        return
    from peer.extensions.engines.sandbox.indexes import (
        record_index_variables,  # Deferred: ticks load this module.
    )

    record_index_variables(peer)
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
        general, _encode_account(account), tuple(seen[-_MAX_SEEN_VALUES:]), _is_at_terminal()
    )
    if record != previous or peer.home.state.get(state_keys.ENGINES_STAMP):
        with peer.home.transaction(durable=False):
            peer.home.state.put(state_keys.USER_ENVIRONMENT, json.dumps(record))
            peer.home.state.delete(state_keys.ENGINES_STAMP)


def add_account(peer: LocalPeer, origin: TaskOrigin, method: str) -> TaskOrigin:
    """Return a new task's origin with the account of the shell that submits it, if there is one.

    A script that selects no account means the recorded one. An agent's environment is filtered by
    its program and controlled by the agent, so it never counts.
    """
    if method in BUILTIN_METHODS or origin.by_agent or is_called_by_agent():
        return replace(origin, account="") if origin.account else origin
    account = _split_environment(peer)[1]
    is_selected = any(not name.startswith("XDG_") for name in account.variables)
    is_known = is_selected or _is_user_shell(_load_record(peer))
    return replace(origin, account=_encode_account(account) if is_known else "")


def load_account(peer: LocalPeer, task_account: str) -> Account:
    """Return the account in a task's options, or that of the latest record if it has none."""
    return Account(*json.loads(task_account or _load_record(peer).account or "[{}, {}]"))


def get_search_path(peer: LocalPeer) -> str:
    """Return the user's recorded PATH followed by this process's PATH, without duplicates.

    The user's order must win: a scheduler's PATH would select the system's Python or Node.js.
    """
    paths = (_load_record(peer).general.get("PATH", ""), os.environ.get("PATH", ""))
    entries = os.pathsep.join(paths).split(os.pathsep)
    return os.pathsep.join(dict.fromkeys(filter(None, entries)))


def remove_agent_values(peer: LocalPeer, environment: Mapping[str, str]) -> dict[str, str]:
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
def use_user_environment(peer: LocalPeer, task_account: str | None) -> Iterator[None]:
    """Give this process the user's variables, and restore its own afterwards.

    Args:
        peer: The local peer.
        task_account: The `origin.account` of the task to run, or None to leave this process's
            account and secrets unchanged.
    """
    record = _load_record(peer)
    general, own = _split_environment(peer)
    changes: dict[str, str | None] = {
        name: None for name, value in general.items() if _hash_value(name, value) in record.seen
    }
    changes |= {**record.general, "PATH": get_search_path(peer)}
    if task_account is not None:
        account = load_account(peer, task_account)
        for name in (*own.variables, *own.secrets):
            is_from_shell = _hash_value(name, os.environ[name]) in record.seen
            if name not in own.secrets:
                is_wrong = is_from_shell or bool(task_account)
            elif task_account and name in account.secrets:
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
    declared = select_variables(os.environ, peer.settings[WORK].secrets.split())
    general = {}
    account = Account({}, {})
    for name, value in os.environ.items():
        is_account = _ACCOUNT_NAME.fullmatch(name)
        if not value:
            continue
        if _has_credentials(name, value) and (is_account or name in _GENERAL_NAMES):
            account.secrets[name] = _hash_value(name, value)
        elif name in _GENERAL_NAMES:
            general[name] = value
        elif is_account:
            is_path = name in _PATH_NAMES
            account.variables[name] = os.path.abspath(value) if is_path else value
        elif name in declared or _SECRET_NAME.fullmatch(name):
            account.secrets[name] = _hash_value(name, value)
    return general, account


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


def _is_user_shell(record: _Record) -> bool:
    """Return whether this process's environment may replace a record.

    No scheduler has a terminal, so only a terminal replaces a record that was made at one. On a
    machine that is managed by scripts alone, any shell does; schedulers themselves set no SHLVL.
    """
    if _is_at_terminal() or not record.general:
        return True
    return not record.from_terminal and "SHLVL" in os.environ


def _is_at_terminal() -> bool:
    if any(os.environ.get(program.shell_variable) for program in list_programs()):
        return False
    return os.environ.get("TERM", "dumb") not in ("", "dumb", "unknown") or is_terminal(sys.stdin)

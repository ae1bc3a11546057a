"""The files and directories to which environment variables move an agent program's login.

A sandbox hides those of every account that the user's shells have selected, not only of its own.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence

from peer.engines.catalog import list_programs
from peer.engines.state_keys import ACCOUNT_PATHS
from peer.home.local_peer import LocalPeer

_CLOUD_PATH_VARIABLES = (
    "AWS_CONFIG_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_CONFIG_DIR",
    "CLOUDSDK_CONFIG",
    "GOOGLE_APPLICATION_CREDENTIALS",
)
_MAX_RECORDED_PATHS = 200


def list_path_variables() -> list[tuple[str, str]]:
    """Return each variable that relocates a login, with the login's path relative to its value."""
    pairs = [pair for program in list_programs() for pair in program.login_path_variables.items()]
    return pairs + [(name, "") for name in _CLOUD_PATH_VARIABLES]


def list_account_paths(peer: LocalPeer, environment: Mapping[str, str]) -> list[str]:
    """Return the recorded paths and those that an environment selects, which need not exist."""
    recorded = json.loads(peer.home.state.get(ACCOUNT_PATHS) or "[]")
    selected = [
        os.path.abspath(os.path.join(environment[name], part))
        for name, part in list_path_variables()
        if environment.get(name)
    ]
    return list(dict.fromkeys([*recorded, *selected]))


def record_account_paths(
    peer: LocalPeer, environment: Mapping[str, str], extra: Sequence[str] = ()
) -> None:
    """Make every sandbox hide the paths that an environment selects, and any `extra` ones."""
    if extra or list_account_paths(peer, environment) != list_account_paths(peer, {}):
        with peer.home.transaction(durable=False):
            paths = [*list_account_paths(peer, environment), *extra][-_MAX_RECORDED_PATHS:]
            peer.home.state.put(ACCOUNT_PATHS, json.dumps(paths))

"""The environment variables with which the MCP server reaches a remote shared folder.

Claude Code and opencode pass their whole environment to a server. Codex passes only the variables
that the server's entry lists, and Gemini CLI withholds those that look like credentials. The
entries hold names and never values, because an SSH agent's socket changes with each login.
"""

from __future__ import annotations

import os

from peer.engines.variables import CERTIFICATE_VARIABLES, PROXY_VARIABLES

_MAX_GIT_SETTINGS = 8
_LOGIN_NAMES = """
    SSH_AUTH_SOCK XAUTHORITY GIT_SSL_CERT GIT_SSL_KEY GCM_CREDENTIAL_STORE PASSWORD_STORE_DIR
    GH_TOKEN GITHUB_TOKEN GH_ENTERPRISE_TOKEN GITLAB_TOKEN
"""
_SESSION_NAMES = """
    GIT_SSH GIT_SSH_COMMAND GIT_SSH_VARIANT GIT_ASKPASS SSH_ASKPASS SSH_ASKPASS_REQUIRE
    GIT_EXEC_PATH GIT_SSL_CAPATH GIT_CONFIG_GLOBAL GIT_CONFIG_SYSTEM GIT_CONFIG_NOSYSTEM
    GIT_CONFIG_COUNT GH_CONFIG_DIR GNUPGHOME KRB5CCNAME NETRC
    DBUS_SESSION_BUS_ADDRESS DISPLAY WAYLAND_DISPLAY
    XDG_CONFIG_HOME XDG_DATA_HOME XDG_CACHE_HOME XDG_STATE_HOME XDG_RUNTIME_DIR
"""
# A proxy's URL may contain a password.
CREDENTIAL_VARIABLES = (*_LOGIN_NAMES.split(), *CERTIFICATE_VARIABLES, *PROXY_VARIABLES)
REMOTE_VARIABLES = (
    *CREDENTIAL_VARIABLES,
    *_SESSION_NAMES.split(),
    *(
        f"GIT_CONFIG_{part}_{index}"
        for index in range(_MAX_GIT_SETTINGS)
        for part in ("KEY", "VALUE")
    ),
)


def repair_forwarded_variables() -> None:
    """Remove the traces of forwarding from this process's environment, because git rejects them.

    Gemini CLI passes an unset variable as empty, and git's numbered settings may be incomplete.
    """
    for name in CREDENTIAL_VARIABLES:
        if os.environ.get(name) == "":
            del os.environ[name]
    count = os.environ.get("GIT_CONFIG_COUNT", "")
    for index in range(int(count) if count.isdecimal() else 0):
        if not {f"GIT_CONFIG_KEY_{index}", f"GIT_CONFIG_VALUE_{index}"} <= os.environ.keys():
            os.environ["GIT_CONFIG_COUNT"] = str(index)
            break

"""The allowlist of environment variables that a restricted task inherits."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

from peer.engines.variables import CERTIFICATE_VARIABLES, PROXY_VARIABLES, TOOLCHAIN_VARIABLES
from peer.home.config.settings import environment_name, list_secret_settings

MIN_PORT = 1024  # A sandbox cannot listen on a privileged port.
PROXY_PORTS = (1080, 3128)  # The sandbox's proxies use these.

_SESSION_VARIABLES = (
    "PATH",
    "HOME",
    "USER",
    "LOGNAME",
    "SHELL",
    "TERM",
    "TMPDIR",
    "TZ",
    "LANG",
    "LANGUAGE",
    "LC_ALL",
    "LC_COLLATE",
    "LC_CTYPE",
    "LC_MESSAGES",
)
_VERSION_VARIABLES = ("PYENV_VERSION", "RBENV_VERSION", "RUSTUP_TOOLCHAIN")
_WINDOWS_VARIABLES = (
    "SYSTEMROOT",
    "SYSTEMDRIVE",
    "WINDIR",
    "PROGRAMDATA",
    "PROGRAMFILES",
    "PROGRAMFILES(X86)",
    "USERNAME",
    "COMSPEC",
    "PATHEXT",
    "USERPROFILE",
    "APPDATA",
    "LOCALAPPDATA",
    "TEMP",
    "TMP",
)
_ALLOWED_VARIABLES = (
    *_SESSION_VARIABLES,
    *_VERSION_VARIABLES,
    *_WINDOWS_VARIABLES,
    *CERTIFICATE_VARIABLES,
    *TOOLCHAIN_VARIABLES,
    *PROXY_VARIABLES,
)
_WILDCARDS = frozenset("*?[")


def select_variables(environment: Mapping[str, str], patterns: Iterable[str]) -> dict[str, str]:
    """Return the variables whose names match any of the patterns, such as `AWS_*`.

    The variables of secret settings never match.
    """
    patterns = frozenset(patterns)
    # Most patterns are plain names, and this runs for every git repository that is opened.
    wildcards = [pattern for pattern in patterns if not _WILDCARDS.isdisjoint(pattern)]
    secret_names = set(map(environment_name, list_secret_settings()))
    return {
        name: environment[name]
        for name in environment
        if name not in secret_names
        and (name in patterns or any(fnmatchcase(name, pattern) for pattern in wildcards))
    }


def allowed_environment(environment: Mapping[str, str], extra: Iterable[str]) -> dict[str, str]:
    """Return the part of an environment that a restricted task may see.

    Args:
        environment: The worker's environment.
        extra: Further names or patterns that the owner allows (the setting `work.env`).
    """
    return select_variables(environment, [*_ALLOWED_VARIABLES, *extra])

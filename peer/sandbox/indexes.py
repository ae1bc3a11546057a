"""The package indexes that a sandbox may reach.

The user's configuration files are hidden inside the sandbox, because they often hold tokens. The
indexes that they name are therefore passed on as environment variables, without credentials.
"""

from __future__ import annotations

import configparser
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import urlsplit

PUBLIC_INDEX_HOSTS = (
    "pypi.org",
    "files.pythonhosted.org",
    "registry.npmjs.org",
    "registry.yarnpkg.com",
    "index.crates.io",
    "static.crates.io",
    "proxy.golang.org",
    "sum.golang.org",
)
_INDEX_VARIABLES = (
    "PIP_INDEX_URL",
    "PIP_EXTRA_INDEX_URL",
    "UV_DEFAULT_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "NPM_CONFIG_REGISTRY",
    "npm_config_registry",
    "GOPROXY",
)
_PIP_OPTIONS = {"index-url": "PIP_INDEX_URL", "extra-index-url": "PIP_EXTRA_INDEX_URL"}
_URL = re.compile(r"https?://[^\s,|]+")
_NPM_REGISTRY = re.compile(r"^\s*registry\s*=\s*(\S+)", re.MULTILINE)
_HOST_NAME = re.compile(r"([a-z0-9-]+\.)+[a-z][a-z0-9-]*")


def configured_indexes(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the user's own package indexes as environment variables.

    Indexes on this machine, and those named by an IP address, are left out: allowing them would
    expose local services. The owner can allow them with the setting `work.hosts`.

    Args:
        environment: The worker's environment. Its variables take precedence over the files.

    Returns:
        Variable names and their URLs, without user names, passwords or queries.
    """
    user_home = environment.get("HOME", "")
    values = _read_pip_indexes(user_home, environment) | _read_npm_registry(user_home)
    values |= {name: environment[name] for name in _INDEX_VARIABLES if name in environment}
    indexes = {}
    for name, value in values.items():
        urls = [url for url in map(_remote_url, _URL.findall(value)) if url]
        if urls:
            indexes[name] = ("," if name == "GOPROXY" else " ").join(urls)
    return indexes


def index_hosts(indexes: Mapping[str, str]) -> list[str]:
    """Return the host names in the result of `configured_indexes`."""
    urls = [url for value in indexes.values() for url in _URL.findall(value)]
    return [urlsplit(url).hostname or "" for url in urls]


def _remote_url(url: str) -> str | None:
    """Return a URL without its credentials, or None if it does not name a remote host."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return None
    host = parts.hostname or ""
    if not _HOST_NAME.fullmatch(host) or host.endswith(".localhost"):
        return None
    return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"


def _read_pip_indexes(user_home: str, environment: Mapping[str, str]) -> dict[str, str]:
    config_home = environment.get("XDG_CONFIG_HOME") or os.path.join(user_home, ".config")
    paths = [
        "/etc/pip.conf",
        os.path.join(user_home, ".pip", "pip.conf"),
        os.path.join(config_home, "pip", "pip.conf"),
        environment.get("PIP_CONFIG_FILE", ""),
    ]
    parser = configparser.RawConfigParser()
    with suppress(configparser.Error, UnicodeDecodeError):
        parser.read(filter(os.path.isabs, paths), encoding="utf-8")
    return {
        variable: parser.get(section, option)
        for section in ("global", "install")
        for option, variable in _PIP_OPTIONS.items()
        if parser.has_option(section, option)
    }


def _read_npm_registry(user_home: str) -> dict[str, str]:
    path = os.path.join(user_home, ".npmrc")
    if not os.path.isabs(path):
        return {}
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        if match := _NPM_REGISTRY.search(file.read()):
            return {"NPM_CONFIG_REGISTRY": match[1].strip("\"'")}
    return {}

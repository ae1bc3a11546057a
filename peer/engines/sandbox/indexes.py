"""The package indexes that a sandbox may reach.

The user's configuration files are hidden inside the sandbox, because they often hold tokens. The
indexes that they name are therefore passed on as environment variables, without credentials, and
local directories of packages are made readable.
"""

from __future__ import annotations

import configparser
import json
import os
import re
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from urllib.parse import urlsplit

from peer.engines.sandbox.paths import read_text
from peer.engines.state_keys import PACKAGE_INDEXES
from peer.home.local_peer import LocalPeer
from peer.platform.programs import find_program

_INDEX_VARIABLES = (
    "PIP_INDEX_URL",
    "PIP_EXTRA_INDEX_URL",
    "PIP_FIND_LINKS",
    "UV_DEFAULT_INDEX",
    "UV_INDEX",
    "UV_INDEX_URL",
    "UV_EXTRA_INDEX_URL",
    "UV_FIND_LINKS",
    "NPM_CONFIG_REGISTRY",
    "npm_config_registry",
    "COREPACK_NPM_REGISTRY",
    "YARN_NPM_REGISTRY_SERVER",
    "GOPROXY",
)
_COMMA_SEPARATED = ("GOPROXY", "UV_FIND_LINKS")
# These settings hold no credentials, and an index may be unusable without them.
_OPTION_VARIABLES = (
    "PIP_CERT",
    "PIP_NO_INDEX",
    "PIP_TRUSTED_HOST",
    "PIP_DEFAULT_TIMEOUT",
    "UV_NATIVE_TLS",
    "UV_SYSTEM_CERTS",
    "UV_NO_INDEX",
    "NPM_CONFIG_CAFILE",
    "GONOSUMDB",
    "GOPRIVATE",
    "GONOPROXY",
)
_PIP_OPTIONS = {
    "index-url": "PIP_INDEX_URL",
    "extra-index-url": "PIP_EXTRA_INDEX_URL",
    "find-links": "PIP_FIND_LINKS",
    "no-index": "PIP_NO_INDEX",
    "trusted-host": "PIP_TRUSTED_HOST",
    "cert": "PIP_CERT",
}
_UV_OPTIONS = {
    "index-url": "UV_INDEX_URL",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "find-links": "UV_FIND_LINKS",
    "no-index": "UV_NO_INDEX",
    "native-tls": "UV_NATIVE_TLS",
    "system-certs": "UV_SYSTEM_CERTS",
}
_NPM_OPTIONS = {"registry": "NPM_CONFIG_REGISTRY", "cafile": "NPM_CONFIG_CAFILE"}
_URL = re.compile(r"https?://[^\s,|]+")
_LOCATION = re.compile(rf"{_URL.pattern}|(?<![^\s,|=])(?:file://)?/[^\s,|]+")
_NPM_OPTION = re.compile(r"^\s*(registry|cafile)\s*=\s*(\S+)", re.MULTILINE)
_YARN_REGISTRY = re.compile(r"""^npmRegistryServer: *["']?([^\s"']+)""", re.MULTILINE)
_MACOS_SETTINGS = "Library/Application Support"
_HOST_NAME = re.compile(r"([a-z0-9-]+\.)+[a-z][a-z0-9-]*")


def configured_indexes(
    environment: Mapping[str, str], local_hosts: Sequence[str] | None = None
) -> dict[str, str]:
    """Return the user's own package indexes as environment variables.

    Servers on this machine, and those named by an IP address, are left out: allowing them would
    expose local services. The owner can allow them with the setting `work.hosts`.

    Args:
        environment: The worker's environment. Its variables take precedence over the files.
        local_hosts: As for `select_location`.

    Returns:
        Variable names and their values. URLs have no user names, passwords or queries.
    """
    user_home = environment.get("HOME", "")
    config_home = environment.get("XDG_CONFIG_HOME") or os.path.join(user_home, ".config")
    values = _read_pip_options(user_home, config_home, environment)
    values |= _read_uv_options(config_home, environment)
    values |= _read_npm_options(user_home, environment)
    values |= _read_yarn_options(user_home) | _read_go_options(user_home, config_home)
    return _select_public_values(values | dict(environment), local_hosts)


def record_index_variables(peer: LocalPeer) -> None:
    """Remember the index variables of the user's shell, which a scheduled worker does not have."""
    encoded = json.dumps(_select_public_values(os.environ, None), sort_keys=True)
    if (peer.home.state.get(PACKAGE_INDEXES) or "{}") != encoded:
        with peer.home.transaction(durable=False):
            peer.home.state.put(PACKAGE_INDEXES, encoded)


def load_index_variables(peer: LocalPeer) -> dict[str, str]:
    """Return the variables that `record_index_variables` has stored."""
    return dict(json.loads(peer.home.state.get(PACKAGE_INDEXES) or "{}"))


def index_paths(values: Iterable[str]) -> list[str]:
    """Return the local directories and certificates in the values of index settings."""
    locations = [location for value in values for location in _LOCATION.findall(value)]
    paths = [location.removeprefix("file://") for location in locations]
    return [path for path in paths if os.path.isabs(path) and os.path.exists(path)]


def index_hosts(values: Iterable[str]) -> list[str]:
    """Return the names of remote hosts in the values of index settings."""
    hosts = [urlsplit(url).hostname or "" for value in values for url in _URL.findall(value)]
    return list(filter(_is_remote, hosts))


def select_location(location: str, local_hosts: Sequence[str] | None) -> str:
    """Return an index's path, or its URL without credentials, or "" if a sandbox cannot use it.

    Args:
        location: The configured value.
        local_hosts: The addresses and local servers that the owner allows, as `HOST` or
            `HOST:PORT`, or None to keep all of them.
    """
    if not _LOCATION.fullmatch(location):
        return ""
    if not _URL.match(location):
        return location
    try:
        parts = urlsplit(location)
    except ValueError:
        return ""
    host = parts.hostname or ""
    address = parts.netloc.rpartition("@")[2]
    if local_hosts is None or _is_remote(host) or host in local_hosts or address in local_hosts:
        return f"{parts.scheme}://{address}{parts.path}"
    return ""


def _is_remote(host: str) -> bool:
    return bool(_HOST_NAME.fullmatch(host)) and not host.endswith(".localhost")


def _select_public_values(
    values: Mapping[str, str], local_hosts: Sequence[str] | None
) -> dict[str, str]:
    selected = {name: values[name] for name in _OPTION_VARIABLES if values.get(name)}
    if values.get("GOSUMDB") == "off":
        selected["GOSUMDB"] = "off"
    for name in _INDEX_VARIABLES:
        locations = [
            select_location(location, local_hosts)
            for location in _LOCATION.findall(values.get(name, ""))
        ]
        if any(locations):
            separator = "," if name in _COMMA_SEPARATED else " "
            selected[name] = separator.join(filter(None, locations))
    return selected


def _read_pip_options(
    user_home: str, config_home: str, environment: Mapping[str, str]
) -> dict[str, str]:
    paths = [
        "/etc/xdg/pip/pip.conf",
        "/etc/pip.conf",
        os.path.join(user_home, ".pip", "pip.conf"),
        os.path.join(config_home, "pip", "pip.conf"),
        os.path.join(user_home, _MACOS_SETTINGS, "pip", "pip.conf"),
        _locate_in_prefix(find_program("python3", environment.get("PATH", "")), "pip.conf"),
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


def _read_uv_options(config_home: str, environment: Mapping[str, str]) -> dict[str, str]:
    user_path = environment.get("UV_CONFIG_FILE") or os.path.join(config_home, "uv", "uv.toml")
    values: dict[str, str] = {}
    for path in ("/etc/uv/uv.toml", user_path):
        # uv itself reports a file with invalid syntax or types.
        with suppress(tomllib.TOMLDecodeError, AttributeError, KeyError, TypeError):
            settings = tomllib.loads(read_text(path))
            for option, variable in _UV_OPTIONS.items():
                if value := settings.get(option):
                    words = value if isinstance(value, list) else [value]
                    values[variable] = "true" if value is True else " ".join(words)
            for index in settings.get("index", ()):
                if index.get("default"):
                    values["UV_DEFAULT_INDEX"] = str(index["url"])
                elif not index.get("explicit"):
                    values["UV_INDEX"] = f"{values.get('UV_INDEX', '')} {index['url']}"
    return values


def _read_npm_options(user_home: str, environment: Mapping[str, str]) -> dict[str, str]:
    path = environment.get("NPM_CONFIG_USERCONFIG") or os.path.join(user_home, ".npmrc")
    node = find_program("node", environment.get("PATH", ""))
    global_path = environment.get("NPM_CONFIG_GLOBALCONFIG") or _locate_in_prefix(
        node and os.path.realpath(node), "etc/npmrc"
    )
    options = _NPM_OPTION.findall(f"{read_text(global_path)}\n{read_text(path)}")
    return {_NPM_OPTIONS[option]: value.strip("\"'") for option, value in options}


def _locate_in_prefix(program: str | None, name: str) -> str:
    """Return the path of a file next to a program's `bin` directory, or "" without a program."""
    return os.path.join(os.path.dirname(os.path.dirname(program)), name) if program else ""


def _read_go_options(user_home: str, config_home: str) -> dict[str, str]:
    """Return the settings that `go env -w` has stored."""
    directories = (config_home, os.path.join(user_home, _MACOS_SETTINGS))
    text = "\n".join(read_text(os.path.join(path, "go", "env")) for path in directories)
    return dict(re.findall(r"^(GO\w+)=(\S+)", text, re.MULTILINE))


def _read_yarn_options(user_home: str) -> dict[str, str]:
    match = _YARN_REGISTRY.search(read_text(os.path.join(user_home, ".yarnrc.yml")))
    return {"YARN_NPM_REGISTRY_SERVER": match[1]} if match else {}

"""Find the paths and settings with which the user's tools run in a sandbox.

`installations` covers every program that finds its files from its own location. The tables here
cover those that look in HOME instead, which a sandbox replaces.
"""

from __future__ import annotations

import json
import os
import sys
import tomllib
from collections.abc import Mapping, Sequence
from contextlib import suppress

from peer.engines.sandbox.installations import Installations
from peer.engines.sandbox.paths import match_paths, read_text
from peer.engines.sandbox.projects import is_project_source, is_shared
from peer.engines.variables import CERTIFICATE_VARIABLES
from peer.platform.programs import absolute_path_entries, find_program
from soma_protocol.records import record

_UNIX_DIRECTORIES = ("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/etc", "/opt")
_LINUX_DIRECTORIES = ("/nix/store", "/snap", "/home/linuxbrew/.linuxbrew")
_MACOS_DIRECTORIES = (
    "/System/Library",
    "/Library/Developer",
    "/Library/Frameworks",
    "/Library/Java",
    "/Applications/Xcode.app",
    "/private/etc",
    "/private/var/select",
    "/dev",
)
# The variable that locates each version manager, and its default relative to the user's home.
_VERSION_MANAGERS = {
    "PYENV_ROOT": ".pyenv",
    "RBENV_ROOT": ".rbenv",
    "NODENV_ROOT": ".nodenv",
    "NVM_DIR": ".nvm",
    "VOLTA_HOME": ".volta",
    "RUSTUP_HOME": ".rustup",
    "ASDF_DATA_DIR": ".asdf",
    "MISE_DATA_DIR": ".local/share/mise",
}
# The rest of a version manager's directory has its downloads, logs and the user's variables.
_MANAGER_PARTS = (
    *("bin", "shims", "lib", "libexec", "completions", "plugins", "*env.d", "version", "versions"),
    *("alias", "nvm.sh", "nvm-exec", "asdf.sh", "version.txt", "installs", "migrations"),
    *("toolchains", "settings.toml", "tools", "layout.v*"),
)
# Installers add these to PATH in a shell's profile, which cron and `ssh HOST COMMAND` do not read.
_PROGRAM_DIRECTORIES = (".local/bin", ".cargo/bin", "go/bin")
# No variable relocates these, so they are linked into the private HOME. Gradle's wrapper would
# download its distribution from GitHub, which a sandbox cannot reach by default.
_LINKED_PATTERNS = (
    ".tool-versions",
    "sdk/go1*",
    ".sdkman/candidates",
    ".jdks",
    "Library/Java/JavaVirtualMachines",
    ".gradle/wrapper/dists/*/*/gradle-*/",
    ".gradle/wrapper/dists/*/*/*.ok",
)
_COREPACK_DEFAULTS = ".cache/node/corepack/lastKnownGood.json"
# In a system directory, these are often links into an installation elsewhere.
_LINKED_PROGRAMS = ("python3", "node", "npm", "git", "go", "java", "ruby", "cargo", "uv", "poetry")


@record(kw_only=True)
class Toolchains:
    """The user's tools, as a sandbox needs them.

    Attributes:
        paths: The existing paths to read. They are derived from PATH and may include anything that
            the user put there, so the caller must remove private directories.
        linked_paths: Those that must also appear in the private HOME.
        files: The content of files for the private HOME, by relative path.
        variables: Environment variables. They name only directories that the sandbox cannot write.
    """

    paths: Sequence[str]
    linked_paths: Sequence[str]
    files: Mapping[str, str]
    variables: Mapping[str, str]


def system_directories() -> list[str]:
    """Return the operating system's directories for programs, libraries and their settings."""
    extra = _MACOS_DIRECTORIES if sys.platform == "darwin" else _LINUX_DIRECTORIES
    return [path for path in (*_UNIX_DIRECTORIES, *extra) if os.path.exists(path)]


def find_toolchains(environment: Mapping[str, str]) -> Toolchains:
    """Return the toolchains and certificates that the user's environment selects."""
    home = environment.get("HOME", "")
    data_home = environment.get("XDG_DATA_HOME") or os.path.join(home, ".local", "share")
    variables = _locate_version_managers(environment)
    paths = [environment.get(name, "") for name in CERTIFICATE_VARIABLES]
    sdks = _select_existing([environment.get(name, "") for name in ("GOROOT", "JAVA_HOME")])
    paths += [path for path in sdks if not (is_project_source(path, home) or is_shared(path, home))]
    for directory in (*variables.values(), environment.get("ASDF_DIR", "")):
        paths += match_paths(directory, *_MANAGER_PARTS)
    paths += match_paths(environment.get("PNPM_HOME", ""), "global", ".tools", "store/*/links")

    uv_pythons = environment.get("UV_PYTHON_INSTALL_DIR") or os.path.join(data_home, "uv", "python")
    paths.append(uv_pythons)
    entries = absolute_path_entries(environment.get("PATH", os.defpath))
    entries = list(dict.fromkeys([*entries, *match_paths(home, *_PROGRAM_DIRECTORIES)]))
    variables["PATH"] = os.pathsep.join([*entries, *match_paths(uv_pythons, "*/bin")])
    installations = Installations(home, system_directories())
    for directory in entries:
        installations.add_directory(directory)
    for name in _LINKED_PROGRAMS:
        installations.add_program(find_program(name, variables["PATH"]) or "")

    gem_homes = [environment.get("GEM_HOME", ""), environment.get("GEM_PATH", "")]
    gem_homes += match_paths(home, ".gem/ruby/*") + match_paths(data_home, "gem/ruby/*")
    if gem_homes := absolute_path_entries(os.pathsep.join(gem_homes)):
        variables["GEM_PATH"] = os.pathsep.join([*gem_homes, ""])  # The end adds the defaults.
    for directory in gem_homes:
        paths += match_paths(directory, "bin", "gems", "specifications", "extensions")

    sites = _find_user_sites(environment)
    # Unlike PYTHONUSERBASE, this leaves `pip install --user` a directory that it can write.
    files = {
        f"{name}/zz-user-packages.pth": f"import site; site.addsitedir({site!a})\n"
        for name, site in sites.items()
    }
    files[_COREPACK_DEFAULTS] = read_text(os.path.join(home, _COREPACK_DEFAULTS))
    files[".config/mise/config.toml"] = _read_mise_tools(environment)
    linked_paths = [*map(os.path.normpath, match_paths(home, *_LINKED_PATTERNS))]
    paths += [*installations.paths, *sites.values(), *linked_paths]
    return Toolchains(
        paths=_select_existing(paths),
        linked_paths=_select_existing([*linked_paths, *installations.home_paths]),
        files=files,
        variables=variables,
    )


def program_paths(program: str) -> list[str]:
    """Return the paths that are needed to run a program, given its absolute path."""
    installations = Installations(os.path.expanduser("~"), system_directories())
    for directory in map(os.path.dirname, (program, os.path.realpath(program))):
        installations.add_neighbours(directory)
    installations.add_program(program)
    return _select_existing([program, *installations.paths])


def _select_existing(paths: Sequence[str]) -> list[str]:
    return [path for path in dict.fromkeys(paths) if os.path.isabs(path) and os.path.exists(path)]


def _locate_version_managers(environment: Mapping[str, str]) -> dict[str, str]:
    variables = {}
    for name, default in _VERSION_MANAGERS.items():
        candidates = [environment.get(name, ""), os.path.join(environment.get("HOME", ""), default)]
        if name == "RUSTUP_HOME" and (rustup := find_program("rustup", environment.get("PATH"))):
            candidates.append(os.path.normpath(os.path.join(rustup, "..", "..", "..", default)))
        if directories := _select_existing(candidates):
            variables[name] = directories[0]
    return variables


def _find_user_sites(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the directories of `pip install --user`, by their default paths relative to HOME."""
    home = environment.get("HOME", "")
    base = environment.get("PYTHONUSERBASE") or os.path.join(home, ".local")
    sites = {
        f".local/{os.path.relpath(site, base)}": site
        for site in match_paths(base, "lib/python*/site-packages")
    }
    for site in match_paths(home, "Library/Python/*/lib/python/site-packages"):
        sites[os.path.relpath(site, home)] = site
    return sites


def _read_mise_tools(environment: Mapping[str, str]) -> str:
    """Return the default versions in mise's settings. The rest of that file may hold secrets."""
    config_home = environment.get("XDG_CONFIG_HOME") or f"{environment.get('HOME', '')}/.config"
    directory = environment.get("MISE_CONFIG_DIR") or f"{config_home}/mise"
    lines = []
    with suppress(tomllib.TOMLDecodeError, AttributeError, KeyError, TypeError):
        for name, value in tomllib.loads(read_text(f"{directory}/config.toml"))["tools"].items():
            versions = [
                entry if isinstance(entry, str) else entry["version"]
                for entry in (value if isinstance(value, list) else [value])
            ]
            lines.append(f"{json.dumps(name)} = {json.dumps(versions)}\n")
    return "".join(["[tools]\n", *lines]) if lines else ""

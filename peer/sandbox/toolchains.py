"""Find the directories that a sandbox must read in order to run the installed toolchains."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress

from peer.platform.programs import absolute_path_entries, find_program
from peer.sandbox.environment import CERTIFICATE_VARIABLES, TOOLCHAIN_VARIABLES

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
# Relative to the user's home. `.cargo` as a whole is not listed, because it holds a token.
_VERSION_MANAGERS = (
    ".pyenv",
    ".nvm",
    ".rustup",
    ".cargo/bin",
    ".rbenv",
    ".volta",
    ".sdkman/candidates",
    ".local/share/uv/python",
    ".local/share/uv/tools",
    ".local/share/pipx/venvs",
    ".local/pipx/venvs",
)
# The neighbours of a `bin` directory that its programs load. The parent itself stays hidden,
# because it may be `~/.local` or a project.
_PREFIX_PARTS = ("bin", "lib", "lib64", "libexec", "include", "pyvenv.cfg")
_VERSION_MANAGER_PARTS = ("shims", "bin", "libexec", "versions", "version", "installs", "plugins")
# These are often links into an installation that is not on PATH itself.
_LINKED_PROGRAMS = ("python3", "node", "npm", "git", "go", "java", "ruby")
_BASE_INTERPRETER = re.compile(r"^home\s*=\s*(.+?)\s*$", re.MULTILINE)


def system_directories() -> list[str]:
    """Return the operating system's directories for programs, libraries and their settings."""
    extra = _MACOS_DIRECTORIES if sys.platform == "darwin" else _LINUX_DIRECTORIES
    return [path for path in (*_UNIX_DIRECTORIES, *extra) if os.path.exists(path)]


def toolchain_paths(environment: Mapping[str, str], programs: Sequence[str]) -> list[str]:
    """Return the existing paths of the user's toolchains and certificates.

    The result is derived from PATH and may include anything that the user put there. The caller
    must remove private directories from it.

    Args:
        environment: The variables that the sandbox will inherit.
        programs: Absolute paths of further programs that must be able to run.
    """
    search_path = environment.get("PATH", "")
    paths = [os.path.join(environment.get("HOME", ""), name) for name in _VERSION_MANAGERS]
    paths += [environment.get(name, "") for name in (*TOOLCHAIN_VARIABLES, *CERTIFICATE_VARIABLES)]
    for directory in absolute_path_entries(search_path):
        paths += _installation_paths(directory)
    linked_programs = [find_program(name, search_path) for name in _LINKED_PROGRAMS]
    for program in filter(None, [*linked_programs, *programs]):
        paths += program_paths(program)
    return [path for path in dict.fromkeys(paths) if os.path.isabs(path) and os.path.exists(path)]


def program_paths(program: str) -> list[str]:
    """Return the paths that are needed to run a program, given its absolute path."""
    resolved = os.path.realpath(program)
    paths = [program, resolved]
    for directory in dict.fromkeys(map(os.path.dirname, (program, resolved))):
        if os.path.basename(directory) == "bin":
            paths += _installation_paths(directory)
    # Go compiles its standard library, so it needs its whole installation.
    go_root = os.path.dirname(os.path.dirname(resolved))
    if os.path.basename(resolved) == "go" and os.path.isdir(os.path.join(go_root, "src/runtime")):
        paths.append(go_root)
    return paths


def find_rustup_home(environment: Mapping[str, str]) -> str | None:
    """Return rustup's directory, which rustup cannot find once the sandbox has changed HOME."""
    candidates = [environment.get("RUSTUP_HOME", "")]
    candidates.append(os.path.join(environment.get("HOME", ""), ".rustup"))
    if rustup := find_program("rustup", environment.get("PATH", "")):
        candidates.append(os.path.normpath(os.path.join(rustup, "..", "..", "..", ".rustup")))
    return next((path for path in candidates if os.path.isabs(path) and os.path.isdir(path)), None)


def _installation_paths(directory: str) -> Iterator[str]:
    """Yield a directory of programs and the directories that those programs depend on."""
    yield directory
    parent, name = os.path.split(os.path.normpath(directory))
    if name == "bin":
        yield from (os.path.join(parent, part) for part in _PREFIX_PARTS)
        yield from _base_interpreter_paths(parent)
    elif name == "shims":
        yield from (os.path.join(parent, part) for part in _VERSION_MANAGER_PARTS)
    elif name == ".bin" and os.path.basename(parent) == "node_modules":
        yield parent


def _base_interpreter_paths(prefix: str) -> list[str]:
    """Return the installation from which a Python virtual environment was created."""
    path = os.path.join(prefix, "pyvenv.cfg")
    with suppress(OSError), open(path, encoding="utf-8", errors="replace") as file:
        if match := _BASE_INTERPRETER.search(file.read()):
            return [os.path.join(os.path.dirname(match[1]), part) for part in _PREFIX_PARTS]
    return []

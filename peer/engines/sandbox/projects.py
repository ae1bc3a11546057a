"""Distinguish the user's projects from installed toolchains, by the files that mark each.

Both may have `bin` and `lib`, version managers are git checkouts, and a project may contain an
installation such as a virtual environment. The mark that is closest to a path decides.
"""

from __future__ import annotations

import os
from pathlib import PurePath

from peer.engines.sandbox.paths import match_paths

REPOSITORY_MARKERS = (".git", ".hg", ".svn", ".jj")
_MANIFESTS = (
    ".peer.toml",
    "Cargo.toml",
    "Gemfile",
    "build.gradle",
    "composer.json",
    "go.mod",
    "mix.exs",
    "package.json",
    "pom.xml",
    "pyproject.toml",
    "setup.py",
)
_SDK_MARKERS = ("src/runtime/proc.go", "lib/jvm.cfg", "jre/lib/rt.jar")
_ENVIRONMENT_MARKERS = ("pyvenv.cfg", "conda-meta")
_RUNTIME_MARKERS = ("include/node", "lib/rustlib", "lib/ruby/gems", "lib/node_modules")
# Tools that look like projects, as do their plugins. All names in one row must exist.
_TOOL_MARKERS = (
    ("shims", "versions"),
    ("shims", "installs"),
    ("libexec", "versions"),
    ("gems", "specifications", "build_info"),
    ("nvm.sh", "nvm-exec"),
    ("nvm.sh", "versions"),
    ("versions/node",),
    ("asdf.sh", "bin/asdf"),
    ("libexec/pyenv",),
    ("libexec/rbenv",),
    ("libexec/bats-core",),
    ("bin/brew", "Library/Homebrew"),
    ("bin/flutter", "packages/flutter"),
    ("bin/spack", "lib/spack"),
    ("bin/yarn.js", "lib/cli.js"),
    (".vcpkg-root",),
    ("emsdk.py",),
)
_SHARED_DIRECTORIES = ("/", "/etc", "/opt", "/usr", "/usr/local")


def is_shared(directory: str, home: str) -> bool:
    """Return whether a directory holds the data of many programs, as the user's home does."""
    homes = (os.path.normpath(home), os.path.realpath(home))
    return directory in (*homes, *_SHARED_DIRECTORIES) or os.path.basename(directory) == ".local"


def is_environment(directory: str) -> bool:
    """Return whether a directory is a virtual environment of Python or conda."""
    return _has_any(directory, _ENVIRONMENT_MARKERS)


def is_sdk(directory: str) -> bool:
    """Return whether a directory is Go or a JDK, which need all of their files."""
    return _has_any(directory, _SDK_MARKERS)


def is_project_source(directory: str, home: str) -> bool:
    """Return whether a directory is part of a project, and not of an installation inside it."""
    parents = _list_parents(directory, home)
    for depth, parent in enumerate(parents):
        if "node_modules" in PurePath(parent).parts or is_sdk(parent):
            return False
        if _has_any(parent, REPOSITORY_MARKERS) or (depth < 2 and _has_manifest(parent)):
            return not any(map(_is_tool, parents))
        if _is_runtime(parent):
            return False
    return False


def is_in_repository(directory: str, home: str) -> bool:
    """Return whether a directory lies anywhere in the checkout of a project."""
    return any(
        _has_any(parent, REPOSITORY_MARKERS) and is_project_source(parent, home)
        for parent in _list_parents(directory, home)
    )


def _list_parents(directory: str, home: str) -> list[str]:
    """Return a resolved directory and its parents, up to but without a shared one."""
    path = PurePath(os.path.realpath(directory))
    parents = []
    for parent in map(str, (path, *path.parents)):
        if is_shared(parent, home):
            break
        parents.append(parent)
    return parents


def _has_manifest(directory: str) -> bool:
    # Installers unpack packages, which keep their manifests, into dot directories.
    return "/." not in directory and _has_any(directory, _MANIFESTS)


def _is_runtime(directory: str) -> bool:
    return _has_any(directory, (*_ENVIRONMENT_MARKERS, *_RUNTIME_MARKERS)) or bool(
        match_paths(directory, "lib/python*/os.py", "site-packages")
    )


def _is_tool(directory: str) -> bool:
    return any(all(_has_any(directory, (name,)) for name in row) for row in _TOOL_MARKERS)


def _has_any(directory: str, names: tuple[str, ...]) -> bool:
    return any(os.path.lexists(os.path.join(directory, name)) for name in names)

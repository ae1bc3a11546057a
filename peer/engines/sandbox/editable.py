"""Point the user's development set-up at a task's checkout instead of the user's own clone.

An activated virtual environment often has an editable install of the clone, and PATH may list the
clone's scripts. A check would then test the user's files, or fail because the sandbox hides them.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import PurePath

from peer.engines.sandbox.paths import has_prefix, match_paths, read_text
from peer.platform.programs import absolute_path_entries

_SITE_DIRECTORIES = ("lib/python*/site-packages", "Lib/site-packages")
# The import hooks of setuptools and of the library `editables` pair a module with its path.
_MAPPED_MODULE = re.compile(r"'([\w.]+)'[:,] '([^']+)'")


def is_source_path(path: str, clone: str) -> bool:
    """Return whether a path is in a clone, but not among the packages that are installed there."""
    if not clone or not has_prefix(resolved := os.path.realpath(path), [clone]):
        return False
    relative = PurePath(resolved).relative_to(clone)
    return "node_modules" not in relative.parts and not any(
        os.path.exists(os.path.join(clone, parent, marker))
        for parent in (relative, *relative.parents)
        for marker in ("pyvenv.cfg", "conda-meta")
    )


def resolve_clone(path: str) -> str:
    """Return a clone's real path, or "" if there is none or it contains the user's whole home."""
    clone = os.path.realpath(path) if os.path.isdir(path) else ""
    return "" if has_prefix(os.path.realpath(os.path.expanduser("~")), [clone]) else clone


def redirect_variables(environment: Mapping[str, str], clone: str, checkout: str) -> dict[str, str]:
    """Return the values of PATH and PYTHONPATH that must change, for commands in a checkout.

    Args:
        environment: The variables that the commands would otherwise get.
        clone: The user's clone on this machine, or "".
        checkout: The directory that replaces it.
    """
    if not (clone := resolve_clone(clone)):
        return {}

    def redirect(path: str) -> str:
        if not (os.path.isabs(path) and is_source_path(path, clone)):
            return path
        return checkout + os.path.realpath(path).removeprefix(clone)

    roots = [root for root in _list_import_roots(environment) if redirect(root) != root]
    variables = {}
    for name in ("PATH", "PYTHONPATH"):
        added = roots if name == "PYTHONPATH" else []
        entries = list(filter(None, environment.get(name, "").split(os.pathsep)))
        if (redirected := [*map(redirect, [*entries, *added])]) != entries:
            variables[name] = os.pathsep.join(dict.fromkeys(redirected))
    return variables


def _list_import_roots(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield the directories from which the Pythons on PATH import editable installs."""
    entries = absolute_path_entries(environment.get("PATH", ""))
    prefixes = [os.path.dirname(os.path.normpath(entry)) for entry in entries]
    prefixes.append(os.path.join(environment.get("HOME", ""), ".local"))
    prefixes += match_paths(environment.get("PYENV_ROOT", ""), "versions/*")
    for prefix in dict.fromkeys(prefixes):
        for site in match_paths(prefix, *_SITE_DIRECTORIES):
            for path in match_paths(site, "*.pth"):
                yield from read_text(path).splitlines()
            for path in match_paths(site, "_*editable*.py"):
                for module, location in _MAPPED_MODULE.findall(read_text(path)):
                    package = location.removesuffix("__init__.py")
                    yield os.path.normpath(package + "/.." * len(module.split(".")))

"""Derive the commands of a Python project for uv, Poetry or pip.

Each tool installs into `.venv`, so the check is the same for all of them. A missing uv or Poetry is
installed with pip, which keeps the lock file in effect.
"""

from __future__ import annotations

import os
import posixpath
import re
import sysconfig
from collections.abc import Iterable
from typing import Any

from peer.extensions.engines.ecosystems.project import (
    AUXILIARY,
    Commands,
    Project,
    list_strings,
)
from peer.extensions.engines.json_fields import read_object
from peer.kernel.platform.shell import join_posix, quote_posix

VENV_MODULE = "python3-venv"  # Debian ships this part of Python separately.
_TEST_NAME = re.compile(r"(unit[-_]?|py)?test(s|ing)?")
_DEVELOPMENT_NAME = re.compile(r"dev(el|elop|elopment)?")
_LIST_AFFIX = r"[-_./]?requirements[-_/]?|\.txt$"
_TEST_FILE = r"(.*/)?(test[^/]*|[^/]*_tests?)\.py"
_DEFAULT_TEST_FILE = re.compile(r"(.*/)?(test_[^/]*|[^/]*_test)\.py")
_SETTINGS_FILES = ("pyproject.toml", "setup.cfg", "tox.ini", "pytest.ini", "pytest.toml")
_REQUIREMENT = re.compile(r"\w[\w.-]*(\[[\w, -]+\])? *([<>=!~;][^{}:]*)?")


def plan_uv(project: Project) -> Commands | None:
    """Return the commands for uv, or None if the project has no tests."""
    if not (runner := _choose_runner(project)):
        return None
    manifest = project.parse("pyproject.toml")
    options = ["--frozen"]
    if read_object(manifest, "tool", "uv", "workspace"):
        options.append("--all-packages")
    options += [
        f"--group={name}"
        for name in _select_test_groups(read_object(manifest, "dependency-groups"))
    ]
    options += [f"--extra={name}" for name in _select_test_groups(_list_extras(project))]
    setup, uv = _provide_tool(project, "uv")
    setup.append(f"{uv} sync {join_posix(options)}")
    if packages := _list_runner_packages(project, runner):
        setup.append(f"{uv} pip install --python .venv {join_posix(packages)}")
    return _build_commands(project, setup, runner)


def plan_poetry(project: Project) -> Commands | None:
    """Return the commands for Poetry, or None if the project does not use it or has no tests."""
    settings = read_object(project.parse("pyproject.toml"), "tool", "poetry")
    if not ((settings or project.has("poetry.lock")) and (runner := _choose_runner(project))):
        return None
    options = ["--no-interaction"]
    options += [f"--with={name}" for name in _select_test_groups(read_object(settings, "group"))]
    options += [f"--extras={name}" for name in _select_test_groups(_list_extras(project))]
    setup, poetry = _provide_tool(project, "poetry")
    # Without a sandbox, Poetry would install into the environment that the user has activated.
    setup.append(
        "env -u VIRTUAL_ENV -u CONDA_PREFIX POETRY_VIRTUALENVS_CREATE=1"
        f" POETRY_VIRTUALENVS_IN_PROJECT=1 {poetry} install {join_posix(options)}"
    )
    if packages := _list_runner_packages(project, runner):
        setup.append(_format_install(packages))
    return _build_commands(project, setup, runner)


def plan_pip(project: Project) -> Commands | None:
    """Return the commands for pip, or None if the project has no tests."""
    if not (runner := _choose_runner(project)):
        return None
    manifest = project.parse("pyproject.toml")
    extras = _select_test_groups(_list_extras(project))
    groups = _select_test_groups(read_object(manifest, "dependency-groups"))
    lists = {re.sub(_LIST_AFFIX, "", path): path for path in project.find(r".*requirements.*\.txt")}
    files = [] if extras or groups else [lists[name] for name in _select_test_groups(lists)[:1]]
    is_package = _is_package(project, manifest)
    if not is_package or "pytest" in project.read("requirements.txt"):
        files = [*project.find(r"requirements(/base)?\.txt"), *files]
    setup = _create_environment(project, ".venv")
    if groups:
        setup.append(_format_install(["pip>=25.1"]))
    if files:  # A file with hashes cannot be installed together with a directory.
        setup.append(
            _format_install(word for name in dict.fromkeys(files) for word in ("-r", name))
        )
    arguments = [f"--group={name}" for name in groups]
    if is_package:
        arguments[:0] = ["-e", f".[{','.join(extras)}]" if extras else "."]
    else:
        declared = list_strings(read_object(manifest, "project").get("dependencies"))
        for name in extras:
            declared += list_strings(
                read_object(manifest, "project", "optional-dependencies").get(name)
            )
        arguments += filter(_REQUIREMENT.fullmatch, declared)
    if arguments := [*arguments, *_list_runner_packages(project, runner)]:
        setup.append(_pin_version(project) + _format_install(dict.fromkeys(arguments)))
    if not is_package and project.has("src"):
        runner = f"PYTHONPATH=src {runner}"
    return _build_commands(project, setup, runner)


def _build_commands(project: Project, setup: list[str], runner: str) -> Commands:
    # A source package includes generated files, which an installation rewrites.
    generated = list(map(posixpath.dirname, project.find(r"(\w+/)?[^/]+\.egg-info/PKG-INFO")))
    if _pin_version(project):
        settings = project.read("pyproject.toml") + project.read("setup.py")
        names = re.findall(r"(?:write_to|version[-_]file)\W{1,9}([\w/.-]+)", settings)
        generated += [name for name in dict.fromkeys(names) if name in project.paths]
    if generated:
        setup = [*setup, f"git checkout -q -- {join_posix(generated)}"]
    return Commands(tuple(setup), (f". .venv/{_get_bin_name()}/activate", runner))


def _get_bin_name() -> str:
    """Return the name of the directory with a virtual environment's programs."""
    return os.path.basename(sysconfig.get_path("scripts", "venv"))


def _format_install(arguments: Iterable[str], environment: str = ".venv") -> str:
    return f"{environment}/{_get_bin_name()}/python -m pip install {join_posix(arguments)}"


def _create_environment(project: Project, path: str) -> list[str]:
    """Return the commands that create a virtual environment with pip."""
    python = "python3" if _get_bin_name() == "bin" else "python"
    if not (project.has_program(python) and project.has_program(VENV_MODULE)):
        alternatives = {
            "uv": [f"uv venv --seed --allow-existing {path}"],
            "virtualenv": [f"virtualenv {path}"],
            "pip3": [f"{python} -m venv --without-pip {path}", f"pip3 --python {path} install pip"],
        }
        if program := next(filter(project.has_program, alternatives), None):
            return alternatives[program]
    return [f"{python} -m venv {path}"]


def _provide_tool(project: Project, name: str) -> tuple[list[str], str]:
    """Return the commands that install a tool if it is missing, and its path."""
    if project.has_program(name):
        return [], name
    path = f".{name}-venv"  # Poetry takes any path that starts with `.venv` for the project's own.
    setup = _create_environment(project, path)
    return [*setup, _format_install([name], path)], f"{path}/{_get_bin_name()}/{name}"


def _is_package(project: Project, manifest: dict[str, Any]) -> bool:
    if "setup.py" in project.paths or "build-system" in manifest:
        return True
    # The default backend refuses an application with several top-level modules.
    name = str(read_object(manifest, "project").get("name", "")).replace("-", "_").lower()
    is_configured = bool(read_object(manifest, "tool", "setuptools"))
    return bool(name) and (is_configured or project.has("src", name))


def _pin_version(project: Project) -> str:
    """Return an assignment that gives a source package its version, for which it has no tag."""
    version = re.search(r"(?m)^Version: ([\w.+]+)", project.read("PKG-INFO"))
    settings = "".join(map(project.read, ("pyproject.toml", "setup.py", "setup.cfg")))
    if version and re.search(r"(setuptools|flit)[-_]scm|hatch[-_]vcs", settings):
        return f"SETUPTOOLS_SCM_PRETEND_VERSION={version[1]} "
    return ""


def _choose_runner(project: Project) -> str:
    """Return the command that runs the tests in an active environment, or "" without tests."""
    pytest = "python -m pytest"
    if re.search("testpaths|python_files|--doctest", _read_settings(project)):
        return pytest
    candidates = project.find(_TEST_FILE)
    with_tests = project.search(r"def test|TestCase\)", "*test*.py") if candidates else ()
    tests = [
        path
        for path in candidates
        if path in with_tests and not AUXILIARY.fullmatch(path.partition("/")[0])
    ]
    if not tests:
        return ""
    if runner := _choose_unittest(project, tests):
        return runner
    if not (collected := list(filter(_DEFAULT_TEST_FILE.fullmatch, tests))):
        return f"{pytest} -o 'python_files=test*.py *_tests.py'"
    roots = {path.partition("/")[0] for path in collected}
    has_others = any(AUXILIARY.fullmatch(path.partition("/")[0]) for path in candidates)
    return f"{pytest} {join_posix(f'./{root}' for root in sorted(roots))}" if has_others else pytest


def _choose_unittest(project: Project, tests: list[str]) -> str:
    """Return a command for Django or unittest if that is certain to find the tests, or else "".

    Before Python 3.12, unittest succeeds without any test, whereas pytest never does.
    """
    signs = r"^(async )?def test|^(import |from )?pytest|^class Test[A-Za-z0-9_]*(\((object)?\))?:"
    uses_pytest = any(project.search(signs, names) for names in ("*test*.py", "*requirements*.txt"))
    if uses_pytest or "pytest" in _read_settings(project) or project.find(r"(.*/)?conftest\.py"):
        return ""
    if "django" in project.read("manage.py"):
        return "python manage.py test"
    directory = posixpath.dirname(tests[0])
    if "/" in directory or tests != project.find(rf"{re.escape(directory)}/?test[^/]*\.py"):
        return ""
    is_importable = not directory or project.has(f"{directory}/__init__.py")
    return "python -m unittest discover" + (
        "" if is_importable else f" -s {quote_posix(directory)}"
    )


def _read_settings(project: Project) -> str:
    return "\n".join(map(project.read, _SETTINGS_FILES))


def _list_runner_packages(project: Project, runner: str) -> list[str]:
    plugins = ["pytest-cov"] if "--cov" in _read_settings(project) else []
    return ["pytest", *plugins] if "pytest" in runner else []


def _select_test_groups(names: Iterable[str]) -> list[str]:
    """Return the names of the groups for tests, or else of those for development."""
    names = list(names)
    return [*filter(_TEST_NAME.fullmatch, names)] or [*filter(_DEVELOPMENT_NAME.fullmatch, names)]


def _list_extras(project: Project) -> list[str]:
    return list(read_object(project.parse("pyproject.toml"), "project", "optional-dependencies"))

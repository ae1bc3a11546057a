"""Derive the commands of a Python project for uv, Poetry or pip.

Each tool installs into `.venv`, so the check is the same for all of them. A missing uv or Poetry is
installed with pip, which keeps the lock file in effect.
"""

from __future__ import annotations

import configparser
import os
import posixpath
import re
import sysconfig
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from peer.coding.tasks.ecosystems.project import (
    AUXILIARY,
    Commands,
    Project,
    list_strings,
)
from peer.engines.json_fields import read_object
from peer.platform.shell import join_posix, quote_posix

VENV_MODULE = "python3-venv"  # Debian ships this part of Python separately.
_MAX_LINE_CHARS = 1_000  # The INI parser's time is quadratic in the length of a line.
_TEST_NAME = re.compile(r"(unit[-_]?|py)?test(s|ing)?")
_DEVELOPMENT_NAME = re.compile(r"dev(el|elop|elopment)?")
_TEST_FILE = r"(.*/)?(test[^/]*|[^/]*_tests?)\.py"
_DEFAULT_TEST_FILE = re.compile(r"(.*/)?(test_[^/]*|[^/]*_test)\.py")
_SETTINGS_FILES = ("pyproject.toml", "setup.cfg", "tox.ini", "pytest.ini", "pytest.toml")
_REQUIREMENT = re.compile(r"\w[\w.-]*(\[[\w, -]+\])? *([<>=!~;][^{}:]*)?")
_NOT_FOR_TESTS = re.compile(
    r"(?i)(sphinx|furo|mkdocs|pre.commit|mypy|pyright|pylint|flake8|ruff|black|isort|tox|nox"
    r"|twine|types|codecov|coveralls)\b"
)
# The options and settings with which pytest does not start unless it has a plugin.
_PLUGINS = {
    "pytest-cov": r"--(no-)?cov\b",
    "pytest-xdist": r"(?<![\w-])-n\W{0,4}(auto|logical|\d)|--numprocesses|--dist\b",
    "pytest-asyncio": r"asyncio[-_](mode|default)",
    "pytest-timeout": r"--timeout|'timeout'",
    "pytest-django": r"(?i)django_settings_module|--ds\b|--reuse-db",
    "pytest-benchmark": r"--benchmark-",
    "pytest-rerunfailures": r"--reruns",
    "pytest-socket": r"--disable-socket",
    "pytest-randomly": r"--randomly-",
    "pytest-doctestplus": r"doctest[-_](plus|rst)",
}
# Source packages often omit the file that lists these helpers.
_HELPERS = {
    **{
        name: f"^(import|from) {name}([ .]|$)"
        for name in ("hypothesis", "freezegun", "mock", "pretend", "parameterized", "pytz")
    },
    "pytest-mock": r"def test.*[( ]mocker[,:)]",
    "pytest-asyncio": r"pytest\.mark\.asyncio",
}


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
    if packages := _list_unlocked_packages(project, runner, "uv.lock"):
        setup.append(f"{uv} pip install --python .venv {join_posix(packages)}")
    return _build_commands(project, setup, runner)


def plan_poetry(project: Project) -> Commands | None:
    """Return the commands for Poetry, or None if the project has no tests."""
    if not (runner := _choose_runner(project)):
        return None
    groups = read_object(project.parse("pyproject.toml"), "tool", "poetry", "group")
    options = ["--no-interaction"]
    default = [name for name in groups if not read_object(groups, name).get("optional")]
    if optional := [name for name in _select_test_groups(groups) if name not in default]:
        options.append(f"--only={','.join(['main', *default, *optional])}")
    options += [f"--extras={name}" for name in _select_test_groups(_list_extras(project))]
    setup, poetry = _provide_tool(project, "poetry")
    # Without a sandbox, Poetry would install into the environment that the user has activated.
    setup.append(
        "env -u VIRTUAL_ENV -u CONDA_PREFIX POETRY_VIRTUALENVS_CREATE=1"
        f" POETRY_VIRTUALENVS_IN_PROJECT=1 {poetry} install {join_posix(options)}"
    )
    if packages := _list_unlocked_packages(project, runner, "poetry.lock"):
        setup.append(_format_install(packages))
    return _build_commands(project, setup, runner)


def plan_pip(project: Project) -> Commands | None:
    """Return the commands for pip, or None if the project has no tests."""
    if not (runner := _choose_runner(project)):
        return None
    manifest = project.parse("pyproject.toml")
    extras, groups, files, packages = _find_test_dependencies(project)
    if not (extras or groups or files or packages):
        packages = [name for name, use in _HELPERS.items() if project.search(use, "*test*.py")]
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
    arguments = [*(f"--group={name}" for name in groups), *packages]
    if is_package:
        target = f".[{','.join(extras)}]" if extras else "."
        arguments[:0] = [target] if _uses_meson(project) else ["-e", target]
    else:
        declared = list_strings(read_object(manifest, "project").get("dependencies"))
        for name in extras:
            declared += list_strings(
                read_object(manifest, "project", "optional-dependencies").get(name)
            )
        declared += _convert_poetry_dependencies(
            read_object(manifest, "tool", "poetry", "dependencies")
        )
        arguments += filter(_REQUIREMENT.fullmatch, declared)
    if arguments := [*arguments, *_list_runner_packages(project, runner)]:
        setup.append(_pin_version(project) + _format_install(dict.fromkeys(arguments)))
    if not is_package and project.has("src") and runner[0] != "(":
        runner = f"PYTHONPATH=src {runner}"
    return _build_commands(project, setup, runner)


def provide_environment(
    project: Project, directory: str, commands: str, *, is_new: bool
) -> tuple[list[str], list[str]]:
    """Return the setup of a directory's `.venv` for some commands of CI, and its activation."""
    path = posixpath.join(directory, ".venv")
    setup = _create_environment(project, quote_posix(path)) if is_new else []
    activation = [f". {quote_posix(f'{path}/{_get_bin_name()}/activate')}"]
    for name in sorted({"uv", "poetry"}.intersection(commands.split())):
        installation, program = _provide_tool(project, name)
        if installation:
            setup += installation
            activation.append(f'export PATH="$PATH:$PWD/{posixpath.dirname(program)}"')
    return setup, activation


def adapt_installation(project: Project, command: str) -> str:
    """Return a `pip install` of CI that uses `.venv`, and lets the tests see later edits."""
    if "pip install " not in command.replace("pip3", "pip"):
        return command
    command = re.sub(r" --(system|user|break-system-packages)(?= |$)", "", command)
    own_package = r"""(?<! -e)(?<! --editable) (["']?\.(\[[^ ]*)?["']?)(?= |$)"""
    return command if _uses_meson(project) else re.sub(own_package, r" -e \1", command)


def _list_tested_members(project: Project) -> list[str]:
    """Return the members of a uv workspace that have tests, unless the top has its own."""
    workspace = read_object(project.parse("pyproject.toml"), "tool", "uv", "workspace")
    patterns = list_strings(workspace.get("members"))
    patterns += [f"!{pattern}" for pattern in list_strings(workspace.get("exclude"))]
    members = project.list_members(patterns, "pyproject.toml")
    prefixes = tuple(f"{name}/" for name in members)
    if _read_pytest_settings(project) or not all(
        path.startswith(prefixes) or AUXILIARY.fullmatch(path.partition("/")[0])
        for path in project.find(_TEST_FILE)
    ):
        return []
    return [name for name in members if _choose_runner(project.enter(name))]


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
    if read_object(manifest, "tool", "poetry").get("package-mode") is False:
        return False
    if "setup.py" in project.paths or "build-system" in manifest:
        return True
    # The default backend refuses an application with several top-level modules.
    name = str(read_object(manifest, "project").get("name", "")).replace("-", "_").lower()
    is_configured = bool(read_object(manifest, "tool", "setuptools"))
    return bool(name) and (is_configured or project.has("src", name))


def _uses_meson(project: Project) -> bool:
    """Return whether the backend is Meson, whose editable installs need its build environment."""
    return "mesonpy" in project.read("pyproject.toml")


def _pin_version(project: Project) -> str:
    """Return an assignment that gives a source package its version, for which it has no tag."""
    version = re.search(r"(?m)^Version: ([\w.+]+)", project.read("PKG-INFO"))
    settings = "".join(map(project.read, ("pyproject.toml", "setup.py", "setup.cfg")))
    if version and re.search(r"(setuptools|flit)[-_]scm|hatch[-_]vcs", settings):
        return f"SETUPTOOLS_SCM_PRETEND_VERSION={version[1]} "
    return ""


def _read_section(project: Project, path: str, section: str) -> dict[str, Any]:
    parser = configparser.RawConfigParser(strict=False, inline_comment_prefixes=["#"])
    with suppress(configparser.Error, KeyError, AttributeError):
        parser.read_file(line[:_MAX_LINE_CHARS] for line in project.read(path).splitlines())
        return dict(parser[section])
    return {}


def _read_pytest_settings(project: Project) -> dict[str, Any]:
    table = read_object(project.parse("pyproject.toml"), "tool", "pytest")
    return (
        read_object(project.parse("pytest.toml"), "pytest")
        or _read_section(project, "pytest.ini", "pytest")
        or read_object(table, "ini_options")
        or table
        or _read_section(project, "tox.ini", "pytest")
        or _read_section(project, "setup.cfg", "tool:pytest")
    )


def _choose_runner(project: Project) -> str:
    """Return the command that runs the tests in an active environment, or "" without tests."""
    if members := _list_tested_members(project):
        return " && ".join(
            f"(cd {quote_posix(name)} && {_choose_runner(project.enter(name))})" for name in members
        )
    settings = _read_pytest_settings(project)
    pytest = "pytest" if _uses_meson(project) else "python -m pytest"
    if settings.keys() & {"testpaths", "python_files"} or "--doctest" in str(settings):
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
    """Return a command for unittest if it is certain to find all tests, or else "".

    Before Python 3.12, unittest succeeds without any test, whereas pytest never does.
    """
    if (
        project.has("conftest.py", "tests/conftest.py")
        or any("pytest" in project.read(name) for name in (*_SETTINGS_FILES, "setup.py"))
        or project.search("^pytest", "*requirements*.txt")
    ):
        return ""
    functions = project.search(r"^(async )?def test|^(import|from) pytest", "*test*.py")
    suites = project.search(r"^def (load_tests|test_suite)\(", "*test*.py")
    plain_classes = project.search(r"^class Test[A-Za-z0-9_]*(\((object)?\))?:", "*test*.py")
    cases = set(project.search(r"^class .*TestCase[,)]", "*test*.py"))
    for_pytest = ({*functions} - {*suites}) | ({*plain_classes} - cases)
    if for_pytest.intersection(tests) or cases.isdisjoint(tests):
        return ""
    if not all(posixpath.basename(path).startswith("test") for path in tests):
        return ""
    directories = set(map(posixpath.dirname, tests))
    if all(_is_importable(project, directory) for directory in directories):
        is_django = "django" in project.read("manage.py")
        return "python manage.py test" if is_django else "python -m unittest discover"
    if len(directories) == 1 and "/" not in min(directories):
        return f"python -m unittest discover -s {quote_posix(min(directories))}"
    return ""


def _is_importable(project: Project, directory: str) -> bool:
    while directory and f"{directory}/__init__.py" in project.paths:
        directory = posixpath.dirname(directory)
    return not directory


def _list_runner_packages(project: Project, runner: str) -> list[str]:
    if "pytest" not in runner:
        return []
    settings = _read_pytest_settings(project)
    text = f"{list(settings)} {' '.join(list_strings(settings.get('addopts')))}"
    plugins = [name for name, pattern in _PLUGINS.items() if re.search(pattern, text)]
    required = " ".join(list_strings(settings.get("required_plugins"))).split()
    return ["pytest", *plugins, *filter(_REQUIREMENT.fullmatch, required)]


def _list_unlocked_packages(project: Project, runner: str, lock: str) -> list[str]:
    """Return the runner's packages, unless the groups that are installed evidently have them."""
    manifest = project.parse("pyproject.toml")
    tables = (
        read_object(manifest, "dependency-groups"),
        read_object(manifest, "project", "optional-dependencies"),
        read_object(manifest, "tool", "poetry", "group"),
    )
    declared = str([table[name] for table in tables for name in _select_test_groups(table)])
    declared += str(
        read_object(manifest, "tool", lock.removesuffix(".lock")).get("dev-dependencies")
    )
    return [name for name in _list_runner_packages(project, runner) if name not in declared]


def _select_test_groups(names: Iterable[str]) -> list[str]:
    """Return the names of the groups for tests, or else of those for development."""
    names = list(names)
    return [*filter(_TEST_NAME.fullmatch, names)] or [*filter(_DEVELOPMENT_NAME.fullmatch, names)]


def _list_extras(project: Project) -> list[str]:
    manifest = project.parse("pyproject.toml")
    script = project.read("setup.py").lower().partition("extras")[2]
    names = [
        *read_object(manifest, "project", "optional-dependencies"),
        *read_object(manifest, "tool", "poetry", "extras"),
        *read_object(manifest, "tool", "setuptools", "dynamic", "optional-dependencies"),
        *_read_section(project, "setup.cfg", "options.extras_require"),
        *re.findall(r"""["'](\w+)["'](?:\] =|:) *(?:[\[(]|\w*(?:req|dep))""", script),
        *re.findall(r"(?m)^Provides-Extra: (\S+)", project.read("PKG-INFO")),
    ]
    return list(dict.fromkeys(names))


def _find_test_dependencies(project: Project) -> tuple[list[str], list[str], list[str], list[str]]:
    """Return the extras, groups, requirements files and packages that the tests need.

    Lists for development are the last resort, because they are large and often fail to install.
    """
    manifest = project.parse("pyproject.toml")
    tox = _read_test_environment(project, manifest)
    lines = list_strings(tox.get("deps") or tox.get("dependencies"))
    lines += list_strings(tox.get("extra-dependencies"))
    named_files = [
        re.sub(r"^-r *(\{toxinidir\}/)?", "", line) for line in lines if "-r" in line[:2]
    ]
    named_extras = re.split(
        r", *", ",".join(list_strings(tox.get("extras") or tox.get("features")))
    )
    named_groups = list_strings(tox.get("dependency_groups"))
    for legacy in re.findall(r"tests_require *= *\[([^\]]{1,2000})", project.read("setup.py")):
        lines += [match[1] for match in re.findall(r"""(["'])(.+?)\1""", legacy)]
    for purpose in (_TEST_NAME, _DEVELOPMENT_NAME):
        extras, groups = (
            [name for name in names if purpose.fullmatch(name) or name in named]
            for names, named in (
                (_list_extras(project), named_extras),
                (list(read_object(manifest, "dependency-groups")), named_groups),
            )
        )
        files = [name for name in named_files if name in project.paths]
        if not (extras or groups or files):
            word = purpose.pattern
            files = project.find(
                rf"((requirements[-_./])+{word}|(requirements/)?{word}[-_/]requirements)\.(txt|pip)"
            )[:1]
        packages = [
            line
            for line in (*lines, *_list_tool_groups(manifest, purpose))
            if _REQUIREMENT.fullmatch(line) and not _NOT_FOR_TESTS.match(line)
        ]
        if extras or groups or files or packages:
            break
    return extras, groups, files, packages


def _read_test_environment(project: Project, manifest: dict[str, Any]) -> dict[str, Any]:
    """Return the settings of the default test environment of tox or Hatch."""
    hatch = read_object(manifest, "tool", "hatch", "envs")
    return (
        _read_section(project, "tox.ini", "testenv")
        or read_object(manifest, "tool", "tox", "env_run_base")
        or read_object(project.parse("tox.toml"), "env_run_base")
        or read_object(hatch.get("hatch-test") or hatch.get("test") or hatch.get("default"))
    )


def _list_tool_groups(manifest: dict[str, Any], purpose: re.Pattern[str]) -> list[str]:
    """Return the requirements in the groups of Poetry, PDM and uv, which pip cannot read."""
    tools = read_object(manifest, "tool")
    requirements = []
    for name, group in read_object(tools, "poetry", "group").items():
        if purpose.fullmatch(name):
            requirements += _convert_poetry_dependencies(read_object(group, "dependencies"))
    for name, group in read_object(tools, "pdm", "dev-dependencies").items():
        if purpose.fullmatch(name):
            requirements += list_strings(group)
    if purpose.fullmatch("dev"):
        requirements += _convert_poetry_dependencies(
            read_object(tools, "poetry", "dev-dependencies")
        )
        requirements += list_strings(read_object(tools, "uv").get("dev-dependencies"))
    return requirements


def _convert_poetry_dependencies(dependencies: dict[str, Any]) -> list[str]:
    """Return Poetry's dependencies as requirements, except for conditional and local ones."""
    requirements = []
    for name, value in dependencies.items():
        if name == "python" or read_object(value).keys() - {"version", "extras"}:
            continue
        version = str(read_object(value).get("version", value)).replace(" ", "")
        if fixed := re.match(r"\^((?:0\.)?\d+)|~(\d+(?:\.\d+)?)", version):
            version = f">={version[1:]},=={fixed[1] or fixed[2]}.*"
        elif version[:1].isdigit():
            version = f"=={version}"
        extras = ",".join(list_strings(read_object(value).get("extras")))
        is_valid = re.fullmatch(r"[<>=!~][\w<>=!~.,*]+", version)
        requirements.append(
            name + (f"[{extras}]" if extras else "") + (version if is_valid else "")
        )
    return requirements

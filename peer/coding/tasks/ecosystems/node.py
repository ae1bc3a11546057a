"""Derive the commands of a JavaScript project for npm, pnpm or Yarn.

The check is the `test` script, without the steps whose outcome does not depend on the code: audits
and uploads, and linters whose versions no lock file fixes. A missing pnpm or Yarn runs with npx.
"""

from __future__ import annotations

import re

from peer.coding.tasks.ecosystems.project import MAX_WORKSPACES, Commands, Project, list_strings
from peer.engines.json_fields import read_object
from peer.platform.shell import quote_posix

_MAX_SCRIPT_CHARS = 2_000
_LOCKS = ("package-lock.json", "npm-shrinkwrap.json", "pnpm-lock.yaml", "yarn.lock")
_SCRIPT_CALL = re.compile(r"\b(?:npm|pnpm|yarn) (?:run(?:-script)? )?(?:-\S+ )*([\w:.-]+)")
_MANAGER_CALL = re.compile(r"(?m)((?:^|[;&|(]|\b(?:then|do|\w+=\S*) ) *)(pnpm|yarn)(?= |$)")
_NO_OPERATION = re.compile(r"(echo|exit|true|false)\b|:?$")
ONLINE = re.compile(r"(npx )?(aud|nsp|snyk|codecov|coveralls|(p?npm|yarn)\S* (npm )?audit)( |$)")
LINTER = re.compile(
    r"(npx )?(\w*lint|xo|(semi|ts-)?standard|prettier|jshint|jscs|biome|tsd|evalmd|attw|remark"
    r"|tsc .*--noEmit|tsc --noEmit)( |$)"
)
_WATCH_OPTION = re.compile(
    r" --watch(All)?(=true)?(?= |$)|(?<=vitest) (watch|dev)\b|(?<=mocha) -w\b"
)
_SINGLE_RUN_OPTIONS = {"ng test": "--watch=false", "karma start": "--single-run"}
_WATCHES_OUTSIDE_CI = re.compile(r"vitest|react-scripts|craco|react-app-rewired|tsdx")
_OUTPUT_SETTING = re.compile(r'(?m)^[^/\n]*"outDir": *"(?:\./)?(\w[\w.-]*)')
_OUTPUT_NAME = re.compile(r"dist(ribution|[-_.].*)?|build|out|esm?\d*|[cm]js|commonjs|umd")
_PNPM_BY_LOCK_VERSION = {"5": "7", "6": "8"}


def plan_npm(project: Project) -> Commands | None:
    """Return the commands for npm, or None if the project has no tests."""
    setup = _format_npm_install(project)
    return _plan(project, "npm", setup, "npm run {} --workspaces --if-present")


def plan_pnpm(project: Project) -> Commands | None:
    """Return the commands for pnpm, or None if the project does not use it or has no tests."""
    if _read_version(project, "pnpm", "pnpm-lock.yaml", "pnpm-workspace.yaml") is None:
        return None
    pnpm = _launch_pnpm(project)
    options = " --frozen-lockfile" if project.has("pnpm-lock.yaml") else ""
    return _plan(project, pnpm, f"{pnpm} install{options}", f"{pnpm} --recursive run {{}}")


def plan_yarn(project: Project) -> Commands | None:
    """Return the commands for Yarn, or None if the project does not use it or has no tests."""
    version = _read_version(project, "yarn", "yarn.lock", ".yarnrc.yml")
    if version is None or (not version and project.has("package-lock.json")):
        return None
    yarn, is_classic = _launch_yarn(project)
    setup = f"{yarn} install"
    if project.has("yarn.lock"):
        setup += " --frozen-lockfile" if is_classic else " --immutable"
    return _plan(project, yarn, setup, "")


def adapt_command(project: Project, directory: str, command: str) -> str:
    """Return a command of CI with the package manager and the test script that work here."""
    package = project.enter(directory)
    is_locked = project.has(*_LOCKS) or package.has(*_LOCKS)
    if re.fullmatch("npm (ci|i|install)", command) and (package.has(*_LOCKS) or not directory):
        return _format_npm_install(package)
    if match := re.fullmatch("(npm|pnpm|yarn) (run )?test", command):
        manager = launch_managers(project, directory, match[1])
        if steps := _Package(package, manager, is_locked).plan_tests():
            return " && ".join(steps)
    # Older versions of pnpm lack `ci`.
    command = re.sub("^pnpm ci$", "pnpm install --frozen-lockfile", command)
    return launch_managers(project, directory, command)


def launch_managers(project: Project, directory: str, script: str) -> str:
    """Return a script that starts pnpm and Yarn in the versions that a directory needs."""
    package = project.enter(directory)
    root = package if package.has(*_LOCKS) else project
    return _MANAGER_CALL.sub(
        lambda call: call[1] + (_launch_pnpm(root) if call[2] == "pnpm" else _launch_yarn(root)[0]),
        script,
    )


def _format_npm_install(project: Project) -> str:
    if not project.has(*_LOCKS[:2]):
        # Newer releases of unlocked packages often disagree about their peer dependencies.
        return "(npm install || npm install --legacy-peer-deps)"
    is_old = re.search(r'"lockfileVersion": 1\b', project.read(_LOCKS[0]))
    return "npm ci --legacy-peer-deps" if is_old else "npm ci"


def _launch_pnpm(project: Project) -> str:
    lock = re.match(r"lockfileVersion: '?(\d+)", project.read("pnpm-lock.yaml"))
    legacy_version = _PNPM_BY_LOCK_VERSION.get(lock[1]) if lock else None
    if project.has_program("pnpm") and not legacy_version:
        return "pnpm"
    return f"npx --yes pnpm@{_read_version(project, 'pnpm') or legacy_version or 10}"


def _launch_yarn(project: Project) -> tuple[str, bool]:
    """Return the command that starts the project's version of Yarn, and whether that is 1."""
    version = _read_version(project, "yarn") or ""
    lock = re.search(r"__metadata:\s+version: (\d+)", project.read("yarn.lock"))
    if not version and (lock or project.has(".yarnrc.yml")):
        version = "3" if lock and lock[1] in ("5", "6") else "4"
    is_classic = version.partition(".")[0] in ("", "1")
    if not is_classic and not project.has(".yarn/releases"):
        # The installed program may be Yarn 1, which only starts a committed release.
        return f"npx --yes --package=@yarnpkg/cli-dist@{version} yarn", False
    return "yarn" if project.has_program("yarn") else "npx --yes yarn@1", is_classic


def _list_build_outputs(project: Project) -> list[str]:
    """Return the top-level names of a package's entry points that a build has yet to create."""
    manifest = project.parse("package.json")
    entries = str([manifest.get(key) for key in ("main", "module", "types", "bin", "exports")])
    names = re.findall(r"'(?:\./)?(\w[\w.-]*)/[^']*'(?!:)", entries)
    names += re.findall(r"'(?:\./)?(dist|lib|build)'(?!:)", entries)
    names += _OUTPUT_SETTING.findall(project.read("tsconfig.json"))
    return [name for name in list(dict.fromkeys(names))[:MAX_WORKSPACES] if not project.has(name)]


def list_generated_directories(project: Project) -> list[str]:
    """Return the build outputs, except for those such as `bin` that a task may have to write."""
    known = _OUTPUT_SETTING.findall(project.read("tsconfig.json"))
    if project.has("src", "source"):
        known.append("lib")
    names = _list_build_outputs(project)
    return [name for name in names if name in known or _OUTPUT_NAME.fullmatch(name)]


def _read_version(project: Project, manager: str, *markers: str) -> str | None:
    """Return the version of a manager that a project uses: "" for any, or None for another one."""
    field = str(project.parse("package.json").get("packageManager"))
    if declared := re.match(r"(\w+)@(\d[\w.-]*)", field):
        return declared[2] if declared[1] == manager else None
    return "" if project.has(*markers) else None


def _plan(project: Project, manager: str, setup: str, recursive: str) -> Commands | None:
    """Add the check to a setup. `recursive` is the command that runs a script in all workspaces."""
    is_locked = project.has(*_LOCKS)
    root = _Package(project, manager, is_locked)
    members = {
        directory: _Package(project.enter(directory), manager, is_locked)
        for directory in _list_workspaces(project)
    }

    def run_in_members(script: str, steps: dict[str, list[str]]) -> list[str]:
        is_uniform = all(
            steps[name] == [member.format_call(script)]
            for name, member in members.items()
            if script in member.scripts or steps[name]
        )
        if recursive and is_uniform and any(steps.values()):
            return [recursive.format(script)]
        return [
            f"(cd {quote_posix(name)} && {' && '.join(commands)})"
            for name, commands in steps.items()
            if commands
        ]

    check = root.plan_tests()
    if not check and len(members) <= MAX_WORKSPACES:
        check = run_in_members("test", {name: members[name].plan_tests() for name in members})
    if not check:
        return None
    builds = {name: member.plan_build() for name, member in members.items()}
    if any(builds.values()) and "build" in root.scripts:
        check.insert(0, root.format_call("build"))
    else:
        check[:0] = root.plan_build() or run_in_members("build", builds)
    if any(_WATCHES_OUTSIDE_CI.search(str(each.scripts)) for each in (root, *members.values())):
        check.insert(0, "export CI=true")
    skipped = tuple(step for package in (root, *members.values()) for step in package.skipped)
    return Commands((setup,), tuple(check), skipped)


def _list_workspaces(project: Project) -> list[str]:
    """Return the directories of the workspaces. A list beyond the limit is incomplete."""
    field = project.parse("package.json").get("workspaces")
    patterns = list_strings(read_object(field).get("packages", field))
    patterns += list_strings(project.parse("pnpm-workspace.yaml").get("packages"))
    return project.list_members(patterns, "package.json")


class _Package:
    """The scripts of one `package.json`."""

    def __init__(self, project: Project, manager: str, is_locked: bool) -> None:
        self._project = project
        self._manager = manager
        self._is_locked = is_locked
        self._manifest = project.parse("package.json")
        self.skipped: list[str] = []
        self.scripts = {
            name: script
            for name, script in read_object(self._manifest, "scripts").items()
            if isinstance(script, str) and len(script) <= _MAX_SCRIPT_CHARS
        }

    def format_call(self, script: str) -> str:
        """Return the command that runs a script."""
        return f"{self._manager} {'' if script == 'test' else 'run '}{script}"

    def plan_build(self) -> list[str]:
        """Return the command that builds the tested code, unless another script does so."""
        name = next((name for name in ("build", "compile") if name in self.scripts), "")
        if not name or not (_list_build_outputs(self._project) or self._tests_committed_build()):
            return []
        steps = {*self._expand(self.scripts[name])}
        is_built = steps <= {*self._expand("npm run pretest && npm run test")}
        is_endless = any(map(_WATCH_OPTION.search, steps))
        return [] if is_built or is_endless else [self.format_call(name)]

    def plan_tests(self) -> list[str]:
        """Return the commands that run the tests once, or nothing if there are no tests."""
        name = next(filter(self._runs_tests, ("test", "test:unit", "tests")), "")
        if not name or not self._project.find(r"(?i).*(test|spec).*"):
            return []
        before, after = (
            [] if self._is_skipped(self.scripts.get(hook, "")) else [self.format_call(hook)]
            for hook in (f"pre{name}", f"post{name}")
        )
        steps = [step.strip() for step in self.scripts[name].split("&&")]
        kept = [_stop_watching(step) for step in steps if not self._is_skipped(step)]
        commands = list(map(self._format_step, kept))
        hooks = [self.scripts[key] for key in (f"pre{name}", f"post{name}") if key in self.scripts]
        self.skipped += filter(self._is_skipped, hooks)
        if kept != steps and all(commands):
            self.skipped += filter(self._is_skipped, steps)
            return [*before, *commands, *after]
        runs_hooks = not ("cli-dist" in self._manager or self._project.has(".yarnrc.yml"))
        if runs_hooks and len(before + after) < len(hooks):
            return [*before, f"npm run {name} --ignore-scripts", *after]
        return [self.format_call(name)]

    def _tests_committed_build(self) -> bool:
        project = self._project
        has_both = project.has("src") and project.has("dist")
        return has_both and bool(project.search(r"\./dist[/'\"]", "*test*"))

    def _format_step(self, step: str) -> str:
        """Return a command that runs a part of a script, or "" if it may need the whole script."""
        if re.search(r"[;|&$`#()\n]", step) or step.count('"') % 2 or step.count("'") % 2:
            return ""
        words = re.fullmatch(r"((?:\w+=[\w.=/-]* +)*)(([\w./-]+)(?: .*)?)", step)
        if words is None:
            return ""
        variables, command, program = words.groups()
        prefix = self._manager if "yarn" in self._manager else "npx --no --"
        if program in ("npm", "npx", self._manager) or "/" in program:
            return step
        if program == "node":
            return f"{variables}{prefix} {command}" if "yarn" in prefix else step
        packages = (*read_object(self._manifest, "devDependencies"), "tsc", "ng", "jest", "vitest")
        return f"{variables}{prefix} {command}" if program in packages else ""

    def _expand(self, script: str) -> list[str]:
        """Return the steps of a script, with those of the scripts that it calls in their place."""
        steps, called = [], set()
        pending = [script]
        for text in pending:  # The list grows during the loop.
            for step in map(str.strip, re.split(r"&&|\|\||[;\n]", text)):
                call = _SCRIPT_CALL.fullmatch(step.partition(" -- ")[0])
                if not call or call[1] not in self.scripts:
                    steps.append(step)
                elif call[1] not in called:
                    called.add(call[1])
                    pending.append(self.scripts[call[1]])
        return steps

    def _runs_tests(self, name: str) -> bool:
        return not self._consists_of(self.scripts.get(name, ""), ONLINE, LINTER)

    def _is_skipped(self, script: str) -> bool:
        return self._consists_of(script, ONLINE, *(() if self._is_locked else (LINTER,)))

    def _consists_of(self, script: str, *kinds: re.Pattern[str]) -> bool:
        return all(
            any(kind.match(step) for kind in kinds)
            or (_NO_OPERATION.match(step) and not re.search("[|>]", step))
            for step in self._expand(script)
        )


def _stop_watching(step: str) -> str:
    step = _WATCH_OPTION.sub("", step)
    for command, option in _SINGLE_RUN_OPTIONS.items():
        if step.startswith(command) and option not in step:
            return f"{step} {option}"
    return step

"""Derive the commands of a JavaScript project for npm, pnpm or Yarn.

The check is the `test` script, after `build` if an entry point is missing. A missing pnpm or Yarn
runs with npx.
"""

from __future__ import annotations

import re

from peer.extensions.engines.ecosystems.project import Commands, Project
from peer.extensions.engines.json_fields import read_object

_MAX_OUTPUTS = 100
_PLACEHOLDER = re.compile(r"((echo|exit|true)\b[^&;|]*+[&; ]*+)*+")
_LOCKS = ("package-lock.json", "npm-shrinkwrap.json", "pnpm-lock.yaml", "yarn.lock")
_OUTPUT_SETTING = re.compile(r'(?m)^[^/\n]*"outDir": *"(?:\./)?(\w[\w.-]*)')
_OUTPUT_NAME = re.compile(r"dist(ribution|[-_.].*)?|build|out|esm?\d*|[cm]js|commonjs|umd")


def plan_npm(project: Project) -> Commands | None:
    """Return the commands for npm, or None if the project has no tests."""
    if not project.has(*_LOCKS[:2]):
        # Newer releases of unlocked packages often disagree about their peer dependencies.
        setup = "(npm install || npm install --legacy-peer-deps)"
    elif re.search(r'"lockfileVersion": 1\b', project.read(_LOCKS[0])):
        setup = "npm ci --legacy-peer-deps"
    else:
        setup = "npm ci"
    return _plan(project, "npm", setup, "npm run {} --workspaces --if-present")


def plan_pnpm(project: Project) -> Commands | None:
    """Return the commands for pnpm, or None if the project does not use it or has no tests."""
    version = _read_version(project, "pnpm", "pnpm-lock.yaml", "pnpm-workspace.yaml")
    if version is None:
        return None
    pnpm = "pnpm" if project.has_program("pnpm") else f"npx --yes pnpm@{version or 10}"
    options = " --frozen-lockfile" if project.has("pnpm-lock.yaml") else ""
    return _plan(project, pnpm, f"{pnpm} install{options}", f"{pnpm} --recursive run {{}}")


def plan_yarn(project: Project) -> Commands | None:
    """Return the commands for Yarn, or None if the project does not use it or has no tests."""
    version = _read_version(project, "yarn", "yarn.lock", ".yarnrc.yml")
    if version is None or (not version and project.has("package-lock.json")):
        return None
    lock = re.search(r"__metadata:\s+version: (\d+)", project.read("yarn.lock"))
    if not version and (lock or project.has(".yarnrc.yml")):
        version = "3" if lock and lock[1] in ("5", "6") else "4"
    is_classic = version.partition(".")[0] in ("", "1")
    yarn = "yarn" if project.has_program("yarn") else "npx --yes yarn@1"
    if not is_classic and not project.has(".yarn/releases"):
        # The installed program may be Yarn 1, which only starts a committed release.
        yarn = f"npx --yes --package=@yarnpkg/cli-dist@{version} yarn"
    setup = f"{yarn} install"
    if project.has("yarn.lock"):
        setup += " --frozen-lockfile" if is_classic else " --immutable"
    return _plan(project, yarn, setup, "")


def _list_build_outputs(project: Project) -> list[str]:
    """Return the top-level names of a package's entry points that a build has yet to create."""
    manifest = project.parse("package.json")
    entries = str([manifest.get(key) for key in ("main", "module", "types", "bin", "exports")])
    names = re.findall(r"'(?:\./)?(\w[\w.-]*)/[^']*'(?!:)", entries)
    names += re.findall(r"'(?:\./)?(dist|lib|build)'(?!:)", entries)
    names += _OUTPUT_SETTING.findall(project.read("tsconfig.json"))
    return [name for name in list(dict.fromkeys(names))[:_MAX_OUTPUTS] if not project.has(name)]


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
    manifest = project.parse("package.json")
    scripts = read_object(manifest, "scripts")
    has_workspaces = "workspaces" in manifest or project.has("pnpm-workspace.yaml")
    skipped: tuple[str, ...] = ()
    if not project.find(r"(?i).*(test|spec).*"):
        return None
    if not _PLACEHOLDER.fullmatch(str(scripts.get("test", ""))):
        check = [f"{manager} test"]
        if not project.has(*_LOCKS):
            # These are mostly linters and audits, which fail once their packages have moved on.
            skipped = tuple(str(scripts[key]) for key in ("pretest", "posttest") if key in scripts)
            check = ["npm run test --ignore-scripts"] if skipped else check
    elif recursive and has_workspaces and project.search('"test" *:', "*/package.json"):
        check = [recursive.format("test")]
    else:
        return None
    if "build" in scripts and (has_workspaces or _list_build_outputs(project)):
        check.insert(0, f"{manager} run build")
    if project.search("vitest|react-scripts|craco|tsdx", "*package.json"):
        check.insert(0, "export CI=true")  # These would wait for changes instead of exiting.
    return Commands((setup,), tuple(check), skipped)

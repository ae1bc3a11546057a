"""The table of package managers and build tools.

Detection and the keys of saved environments come from it. A tool's registry and download cache
are listed in `peer.engines.sandbox.registries`.
Other tools need no row: `.peer.toml` has their commands and hosts.
"""

from __future__ import annotations

from collections.abc import Callable
from fnmatch import fnmatchcase

from peer.coding.tasks.ecosystems import build_tools, node, python
from peer.coding.tasks.ecosystems.project import Commands, Project
from soma_protocol.records import record


@record(kw_only=True)
class Ecosystem:
    """A package manager or build tool.

    Attributes:
        name: The name that users see.
        language: Of the rows with the same language, only the first that applies is used.
        markers: The files of which a project must have one.
        plan: Returns a project's commands, or None if the row does not apply or finds no tests.
        runners: The programs in a check that create the `outputs`.
        outputs: Git's ignore patterns for those files, relative to a marker's directory.
        manifests: Patterns for the names of the files that declare its dependencies or settings.
        locks: The names of its lock files.
    """

    name: str
    language: str
    markers: tuple[str, ...]
    plan: Callable[[Project], Commands | None]
    runners: tuple[str, ...] = ()
    outputs: tuple[str, ...] = ()
    manifests: tuple[str, ...]
    locks: tuple[str, ...] = ()


ECOSYSTEMS = (
    Ecosystem(
        name="uv",
        language="Python",
        markers=("uv.lock",),
        plan=python.plan_uv,
        manifests=("pyproject.toml", "uv.toml", ".python-version"),
        locks=("uv.lock",),
    ),
    Ecosystem(
        name="Poetry",
        language="Python",
        markers=("poetry.lock",),
        plan=python.plan_poetry,
        manifests=("pyproject.toml", "poetry.toml"),
        locks=("poetry.lock",),
    ),
    Ecosystem(
        name="pip",
        language="Python",
        markers=(
            "pyproject.toml",
            "setup.py",
            "setup.cfg",
            "requirements.txt",
            "requirements-dev.txt",
            "requirements-test.txt",
            "tox.ini",
            "pytest.ini",
            "manage.py",
        ),
        plan=python.plan_pip,
        runners=("python", "pytest", "activate"),
        outputs=(
            "**/__pycache__/",
            ".pytest_cache/",
            ".hypothesis/",
            ".coverage",
            ".coverage.*",
            "coverage.xml",
            "junit.xml",
            "htmlcov/",
        ),
        manifests=("pyproject.toml", "setup.py", "setup.cfg", "*requirements*.txt"),
    ),
    Ecosystem(
        name="pnpm",
        language="JavaScript",
        markers=("package.json",),
        plan=node.plan_pnpm,
        manifests=("package.json", "pnpm-workspace.yaml", ".npmrc"),
        locks=("pnpm-lock.yaml",),
    ),
    Ecosystem(
        name="Yarn",
        language="JavaScript",
        markers=("package.json",),
        plan=node.plan_yarn,
        manifests=("package.json", ".yarnrc", ".yarnrc.yml"),
        locks=("yarn.lock",),
    ),
    Ecosystem(
        name="npm",
        language="JavaScript",
        markers=("package.json",),
        plan=node.plan_npm,
        runners=("npm", "npx", "pnpm", "yarn", "bun"),
        outputs=(
            "node_modules/",
            "coverage/",
            ".nyc_output/",
            ".tap/",
            ".turbo/",
            ".eslintcache",
            "*.tsbuildinfo",
            "junit.xml",
        ),
        manifests=("package.json", ".npmrc"),
        locks=("package-lock.json", "npm-shrinkwrap.json"),
    ),
    Ecosystem(
        name="Cargo",
        language="Rust",
        markers=("Cargo.toml",),
        plan=build_tools.plan_cargo,
        runners=("cargo",),
        outputs=("target/",),
        manifests=("Cargo.toml", "rust-toolchain", "rust-toolchain.toml"),
        locks=("Cargo.lock",),
    ),
    Ecosystem(
        name="Go",
        language="Go",
        markers=("go.mod", "go.work"),
        plan=build_tools.plan_go,
        manifests=("go.mod", "go.work"),
        locks=("go.sum", "go.work.sum"),
    ),
    Ecosystem(
        name="Maven",
        language="Java",
        markers=("pom.xml",),
        plan=build_tools.plan_maven,
        runners=("mvn", "mvnw"),
        outputs=("target/",),
        manifests=("pom.xml", "maven-wrapper.properties"),
    ),
    Ecosystem(
        name="Gradle",
        language="Java",
        markers=("build.gradle", "build.gradle.kts", "settings.gradle", "settings.gradle.kts"),
        plan=build_tools.plan_gradle,
        runners=("gradle", "gradlew"),
        outputs=("build/", ".gradle/", ".kotlin/"),
        manifests=("*.gradle", "*.gradle.kts", "gradle*.properties", "*.versions.toml"),
        locks=("gradle.lockfile",),
    ),
    Ecosystem(
        name="Bundler",
        language="Ruby",
        markers=("Gemfile",),
        plan=build_tools.plan_bundler,
        runners=("bundle",),
        outputs=("coverage/", "tmp/", ".rspec_status", "lib/**/*.so", "lib/**/*.bundle"),
        manifests=("Gemfile", "*.gemspec", ".ruby-version"),
        locks=("Gemfile.lock",),
    ),
    Ecosystem(
        name="CMake",
        language="C",
        markers=("CMakeLists.txt",),
        plan=build_tools.plan_cmake,
        runners=("cmake",),
        outputs=("build/", "cmake-build/"),
        manifests=("CMakeLists.txt", "CMakePresets.json"),
    ),
)

# A Makefile often wraps another tool without its setup, so it applies only if no row above does.
MAKE = Ecosystem(
    name="Make",
    language="",
    markers=build_tools.MAKEFILES,
    plan=build_tools.plan_make,
    manifests=(),
)


_DEPENDENCY_FILES = {name for row in ECOSYSTEMS for name in (*row.manifests, *row.locks)}


def is_dependency_file(path: str) -> bool:
    """Return whether a path, with forward slashes, names a manifest or a lock file."""
    name = path.rpartition("/")[2]
    return any(fnmatchcase(name, pattern) for pattern in _DEPENDENCY_FILES)

"""The table of package managers and build tools.

Detection, the sandbox's default hosts, the download caches and their keys all come from it.
Other tools need no row: `.peer.toml` has their commands and hosts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase

from peer.extensions.engines.ecosystems import build_tools, node, python
from peer.extensions.engines.ecosystems.project import Commands, Project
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
        hosts: The hosts of its public registry.
        caches: Its download caches on Linux and macOS, relative to HOME.
    """

    name: str
    language: str
    markers: tuple[str, ...]
    plan: Callable[[Project], Commands | None]
    runners: tuple[str, ...] = ()
    outputs: tuple[str, ...] = ()
    manifests: tuple[str, ...]
    locks: tuple[str, ...] = ()
    hosts: tuple[str, ...] = ()
    caches: tuple[str, ...] = ()


_PYPI = ("pypi.org", "files.pythonhosted.org")
_NPM = ("registry.npmjs.org",)
_MAVEN_CENTRAL = ("repo.maven.apache.org", "repo1.maven.org")


def _list_cache_paths(*names: str) -> tuple[str, ...]:
    return tuple(f"{parent}/{name}" for name in names for parent in (".cache", "Library/Caches"))


ECOSYSTEMS = (
    Ecosystem(
        name="uv",
        language="Python",
        markers=("uv.lock",),
        plan=python.plan_uv,
        manifests=("pyproject.toml", "uv.toml", ".python-version"),
        locks=("uv.lock",),
        hosts=_PYPI,
        caches=(".cache/uv", ".local/share/uv/python"),
    ),
    Ecosystem(
        name="Poetry",
        language="Python",
        markers=("poetry.lock",),
        plan=python.plan_poetry,
        manifests=("pyproject.toml", "poetry.toml"),
        locks=("poetry.lock",),
        hosts=_PYPI,
        caches=_list_cache_paths("pypoetry/artifacts", "pypoetry/cache"),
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
        runners=("python", "pytest"),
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
        hosts=_PYPI,
        # Its `wheels` can include builds of the project, which it finds by their path alone.
        caches=_list_cache_paths("pip/http", "pip/http-v2"),
    ),
    Ecosystem(
        name="pnpm",
        language="JavaScript",
        markers=("package.json",),
        plan=node.plan_pnpm,
        manifests=("package.json", "pnpm-workspace.yaml", ".npmrc"),
        locks=("pnpm-lock.yaml",),
        hosts=_NPM,
        caches=(".cache/pnpm-store", ".cache/node/corepack", *_list_cache_paths("pnpm")),
    ),
    Ecosystem(
        name="Yarn",
        language="JavaScript",
        markers=("package.json",),
        plan=node.plan_yarn,
        manifests=("package.json", ".yarnrc", ".yarnrc.yml"),
        locks=("yarn.lock",),
        hosts=(*_NPM, "registry.yarnpkg.com", "repo.yarnpkg.com"),
        caches=(".cache/yarn", ".yarn/berry", ".cache/node/corepack"),
    ),
    Ecosystem(
        name="npm",
        language="JavaScript",
        markers=("package.json",),
        plan=node.plan_npm,
        runners=("npm", "npx", "pnpm", "yarn"),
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
        hosts=_NPM,
        caches=(".npm/_cacache",),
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
        hosts=("index.crates.io", "static.crates.io"),
        caches=(".cargo/registry", ".cargo/git"),
    ),
    Ecosystem(
        name="Go",
        language="Go",
        markers=("go.mod", "go.work"),
        plan=build_tools.plan_go,
        manifests=("go.mod", "go.work"),
        locks=("go.sum", "go.work.sum"),
        hosts=("proxy.golang.org", "sum.golang.org"),
        caches=("go/pkg", *_list_cache_paths("go-build")),
    ),
    Ecosystem(
        name="Maven",
        language="Java",
        markers=("pom.xml",),
        plan=build_tools.plan_maven,
        runners=("mvn", "mvnw"),
        outputs=("target/",),
        manifests=("pom.xml", "maven-wrapper.properties"),
        hosts=_MAVEN_CENTRAL,
        caches=(".m2/repository", ".m2/wrapper"),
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
        hosts=(
            *_MAVEN_CENTRAL,
            "plugins.gradle.org",
            "plugins-artifacts.gradle.org",
            "services.gradle.org",
        ),
        caches=(".gradle/caches/modules-2", ".gradle/wrapper"),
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
        hosts=("rubygems.org", "index.rubygems.org"),
        caches=(".bundle/cache",),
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


def _merge(groups: Iterable[tuple[str, ...]]) -> tuple[str, ...]:
    return tuple(dict.fromkeys(entry for group in groups for entry in group))


REGISTRY_HOSTS = _merge(ecosystem.hosts for ecosystem in ECOSYSTEMS)
CACHE_DIRECTORIES = _merge(ecosystem.caches for ecosystem in ECOSYSTEMS)
_DEPENDENCY_FILES = _merge(ecosystem.manifests + ecosystem.locks for ecosystem in ECOSYSTEMS)


def is_dependency_file(path: str) -> bool:
    """Return whether a path, with forward slashes, names a manifest or a lock file."""
    name = path.rpartition("/")[2]
    return any(fnmatchcase(name, pattern) for pattern in _DEPENDENCY_FILES)

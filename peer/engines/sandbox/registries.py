"""The public package registries that a sandbox can reach, and the caches of their clients."""

from __future__ import annotations

# The hosts of each registry, by the name that an agent's `packages` uses.
REGISTRY_HOSTS = {
    "pypi": ("pypi.org", "files.pythonhosted.org"),
    "npm": ("registry.npmjs.org", "registry.yarnpkg.com", "repo.yarnpkg.com"),
    "crates": ("index.crates.io", "static.crates.io"),
    "go": ("proxy.golang.org", "sum.golang.org"),
    "maven": (
        "repo.maven.apache.org",
        "repo1.maven.org",
        "plugins.gradle.org",
        "plugins-artifacts.gradle.org",
        "services.gradle.org",
    ),
    "rubygems": ("rubygems.org", "index.rubygems.org"),
}
ALL_REGISTRIES = tuple(REGISTRY_HOSTS)
# The prefixes of the environment variables that name the user's mirror of a registry.
VARIABLE_PREFIXES = {
    "pypi": ("PIP_", "UV_"),
    "npm": ("NPM_", "npm_", "COREPACK_", "YARN_"),
    "go": ("GO",),
}


def find_registry(host: str) -> str:
    """Return the name of the public registry to which a host belongs, or ""."""
    return next((name for name, hosts in REGISTRY_HOSTS.items() if host in hosts), "")


def _list_cache_paths(*names: str) -> tuple[str, ...]:
    return tuple(f"{parent}/{name}" for name in names for parent in (".cache", "Library/Caches"))


# The download caches on Linux and macOS, relative to HOME.
CACHE_DIRECTORIES = (
    ".cache/uv",
    ".local/share/uv/python",
    *_list_cache_paths("pypoetry/artifacts", "pypoetry/cache"),
    # The `wheels` of pip can include builds of the project, which it finds by their path alone.
    *_list_cache_paths("pip/http", "pip/http-v2"),
    ".cache/pnpm-store",
    ".cache/node/corepack",
    *_list_cache_paths("pnpm"),
    ".cache/yarn",
    ".yarn/berry",
    ".npm/_cacache",
    ".cargo/registry",
    ".cargo/git",
    "go/pkg",
    *_list_cache_paths("go-build"),
    ".m2/repository",
    ".m2/wrapper",
    ".gradle/caches/modules-2",
    ".gradle/wrapper",
    ".bundle/cache",
)

"""The public package registries that a sandbox can reach, and the caches of their clients."""

from __future__ import annotations

REGISTRY_HOSTS = (
    "pypi.org",
    "files.pythonhosted.org",
    "registry.npmjs.org",
    "registry.yarnpkg.com",
    "repo.yarnpkg.com",
    "index.crates.io",
    "static.crates.io",
    "proxy.golang.org",
    "sum.golang.org",
    "repo.maven.apache.org",
    "repo1.maven.org",
    "plugins.gradle.org",
    "plugins-artifacts.gradle.org",
    "services.gradle.org",
    "rubygems.org",
    "index.rubygems.org",
)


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

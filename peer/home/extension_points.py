"""Find the installed extensions, and load their contributions on demand.

The code that uses an extension point declares it, with the type of its contributions:

    COMMANDS = ExtensionPoint[click.Command]("commands")

`Manifest` lists the points of the core. An extension may declare its own in the same way, for the
extensions that require it.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from peer.home.manifest import Manifest, import_manifests

_manifests: list[Manifest] = []
_hooks: dict[type, list[Any]] = {}


class ExtensionPoint[T]:
    """An attribute of manifests that maps names to contributions of type `T`."""

    def __init__(self, attribute: str) -> None:
        self._attribute = attribute

    def list_names(self) -> list[str]:
        """Return the names of the contributions, without importing any."""
        return list(dict.fromkeys(name for _, name, _ in self._iter_references()))

    def load(self, name: str) -> T | None:
        """Return the first contribution with this name, or None if there is none."""
        return next(iter(self.load_all(name)), None)

    def load_all(self, name: str | None = None) -> list[T]:
        """Return the contributions with this name, or else all, in the order of the manifests."""
        return [
            manifest.load(reference)
            for manifest, given_name, reference in self._iter_references()
            if name in (None, given_name)
        ]

    def _iter_references(self) -> Iterator[tuple[Manifest, str, str]]:
        for manifest in list_manifests():
            for name, reference in getattr(manifest, self._attribute, {}).items():
                yield manifest, name, reference


_HOOKS = ExtensionPoint[type]("hooks")


def list_hooks[T](base: type[T]) -> Sequence[T]:
    """Return an instance of each extension's subclass of a hook class, in the order of manifests.

    A *hook class* groups the places at which one part of the product calls extensions. Its methods
    do nothing, so a subclass overrides only those that it needs. Instances have no state.
    """
    if base not in _hooks:
        _hooks[base] = [subclass() for subclass in _HOOKS.load_all(base.__name__)]
    return _hooks[base]


def list_kinds_with(trait: str) -> tuple[str, ...]:
    """Return the extensions' item kinds that have a trait, without importing their types.

    Args:
        trait: `lasting` if a published item is renewed and never pruned (KEEP-1). `unscreened` if
            the core must not search or mask its text for secrets. `immediate` if a charter's
            verdict `approve` only causes a notice. `answered` if its sender waits for a reply, so
            that its receipt is not urgent.
    """
    return tuple(kind for each in list_manifests() for kind in each.item_traits.get(trait, ()))


def list_commands_with(trait: str) -> tuple[str, ...]:
    """Return the words of the extensions' commands that have a trait, without importing them.

    Args:
        trait: `common` lists the command in the short help.
            With `naming`, its `--as` never means an agent; with `peer`, it means a peer although
            the command's group is for stewards. `urgent` runs it without advancing a join first.
            `large` defers garbage collection, because it imports many modules.
    """
    return tuple(words for each in list_manifests() for words in each.command_traits.get(trait, ()))


def list_manifests() -> Sequence[Manifest]:
    """Return the manifests of all extensions, each after those that it requires.

    Raises:
        ExtensionError: A manifest is invalid, requires an extension that is not installed, or uses
            a name that another has taken.
    """
    if not _manifests:
        _manifests[:] = _sort_by_requirements(sorted(import_manifests(), key=_get_rank))
    return _manifests


def _get_rank(manifest: Manifest) -> tuple[bool, bool, str]:
    """Put the built-in extensions first, then the coding tools, and then the separate ones."""
    return not manifest.is_built_in, manifest.package == "peer.coding", manifest.package


def _sort_by_requirements(remaining: list[Manifest]) -> list[Manifest]:
    ordered: dict[str, Manifest] = {}
    while remaining:
        manifest = next((each for each in remaining if ordered.keys() >= {*each.requires}), None)
        if manifest is None:
            missing = ", ".join(sorted({*remaining[0].requires} - ordered.keys()))
            raise remaining[0].make_error(f"requires {missing}, which cannot be loaded")
        remaining.remove(manifest)
        first = ordered.setdefault(manifest.name, manifest)
        if first.package != manifest.package:
            raise manifest.make_error(f"has the same name as {first.package}")
        if not manifest.is_built_in:  # Tests check the others.
            _check_names(manifest, [*ordered.values(), *remaining])
    return list(ordered.values())


def _check_names(manifest: Manifest, installed: Sequence[Manifest]) -> None:
    """Refuse misspelt points, and contributions that would silently replace others."""
    others = [each for each in installed if each.package != manifest.package]
    known = set(dir(Manifest)).union(*(dir(each) for each in others if each.is_built_in))
    if unknown := set(dir(type(manifest))) - known:
        raise manifest.make_error(f"names the unknown extension point {min(unknown)}")
    for point in (
        "approval_kinds",
        "commands",
        "heartbeat_sections",
        "item_kinds",
        "settings",
    ):
        for other in others:
            if taken := getattr(manifest, point).keys() & getattr(other, point).keys():
                raise manifest.make_error(f"has {min(taken)} in {point}, and so has {other.name}")

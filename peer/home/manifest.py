"""The manifest, in which an extension names its contributions to the extension points.

An extension is `peer.coding`, a package in `peer.extensions`, or one in the namespace package
`peer_extensions` if it is distributed separately. Its `__init__.py` defines `Extension`, a subclass
of `Manifest`. Every command imports all manifests, so they import nothing but this module, and name
their code as `MODULE:OBJECT`, relative to their package. That module is imported when its object is
needed.
"""

from __future__ import annotations

import os
import sys

TYPE_CHECKING = False  # Avoids the cost of importing `typing`.
if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence
    from typing import Any

_LOAD_ERRORS = (AttributeError, ImportError, NameError, SyntaxError, TypeError)


class Manifest:
    """The contributions of one extension. Its subclass overrides the attributes that apply.

    Attributes:
        package: The dotted name of the extension's package.
        name: The last part of that name.
        is_built_in: Whether it is distributed with `peer`.
    """

    requires: Sequence[str] = ()  # The names of the extensions that it imports.
    tables = ""  # A file of `CREATE ... IF NOT EXISTS` statements for the home's database.
    settings: Mapping[str, str] = {}  # A `Section` for each header in `settings.toml`.
    hooks: Mapping[str, str] = {}  # Subclasses of hook classes, by the name of the base class.
    item_kinds: Mapping[str, str] = {}  # The record class of each kind's body.
    item_traits: Mapping[str, Sequence[str]] = {}  # See `list_kinds_with`.
    jobs: Mapping[str, str] = {}  # A sequence of `Job` for each stage of a tick.
    setup_steps: Mapping[str, str] = {}  # Subclasses of `SetupStep`, for `peer setup`.
    item_refusals: Mapping[str, str] = {}  # See `peer.home.item_kinds.find_refusal`.
    approval_kinds: Mapping[str, str] = {}  # An `ApprovalKind` for each name.
    item_receivers: Mapping[str, str] = {}  # The function that applies a received item, by kind.
    worker_items: Mapping[str, str] = {}  # By kind, a test of the bodies that pool workers send.
    heartbeat_sections: Mapping[str, str] = {}  # A `HeartbeatSection` for each field's name.
    operations: Sequence[str] = ("operations",)  # Its packages of operations, where they exist.
    commands: Mapping[str, str] = {}  # By their words, such as "agent engines".
    command_summaries: Mapping[str, str] = {}  # For `peer help`, which hides the other commands.
    command_traits: Mapping[str, Sequence[str]] = {}  # See `list_commands_with`.
    fast_commands: Mapping[str, str] = {}  # Tried before a command is parsed; see `peer.__main__`.
    tools: Mapping[str, str] = {}  # By the kind of MCP server, a function that fills a `Toolbox`.
    action_traits: Mapping[str, Sequence[str]] = {}  # Kinds of action items, by `ActionTrait`.
    pages: Mapping[str, str] = {}  # Its `Pages` of the dashboard, under any name.
    options: Mapping[str, str] = {}  # `ExtraOptions` for the commands of others, by their words.

    def __init__(self, package: str) -> None:
        self.package = package
        self.name = package.rpartition(".")[2]
        self.is_built_in = package.startswith("peer.")

    def load(self, reference: str) -> Any:
        """Import and return the object `MODULE:OBJECT`, or `:OBJECT` of the manifest's module.

        Raises:
            ExtensionError: The module or the object is missing, or the module is invalid.
        """
        try:
            return import_member(f"{self.package}.{reference}".replace(".:", ":"))
        except _LOAD_ERRORS as error:
            raise self.make_error(f"cannot load {reference} ({error})") from error

    def make_error(self, problem: str) -> Exception:
        """Return an `ExtensionError` that names this extension and its directory."""
        return _make_error(self.get_path(""), problem)

    def get_path(self, file: str) -> str:
        """Return the path of a file in this extension's directory."""
        return os.path.join(sys.modules[self.package].__path__[0], file)


def import_manifests() -> Iterator[Manifest]:
    """Import the installed manifests one by one, in no defined order.

    This is for the paths that cannot afford `peer.home.extension_points`.
    """
    # The coding tools come first, because they have the most frequent fast command.
    root = sys.modules["peer"].__path__[0]
    if _is_package(path := os.path.join(root, "coding")):
        yield _import_manifest("peer.coding", path)
    for parent in ("peer.extensions", "peer_extensions"):
        try:
            directories = import_member(f"{parent}:__path__")
        except ModuleNotFoundError:
            continue
        for directory in directories:
            for name in sorted(os.listdir(directory)):
                if _is_package(path := os.path.join(directory, name)):
                    yield _import_manifest(f"{parent}.{name}", path)


def _is_package(path: str) -> bool:
    """Return whether a directory is a package. A deleted one may have left its `__pycache__`."""
    return os.path.isfile(os.path.join(path, "__init__.py"))


def _import_manifest(package: str, path: str) -> Manifest:
    try:
        manifest: Manifest = import_member(f"{package}:Extension")(package)
    except _LOAD_ERRORS as error:
        raise _make_error(path, f"has an invalid manifest ({error})") from error
    return manifest


def _make_error(path: str, problem: str) -> Exception:
    from soma_protocol.errors import ExtensionError

    path = os.path.normpath(path)
    return ExtensionError(
        f"the extension {os.path.basename(path)} {problem}", f"correct or remove {path}"
    )


def import_member(reference: str) -> Any:
    """Return the object named `MODULE:OBJECT`, without the cost of loading `importlib`."""
    module, _, name = reference.partition(":")
    return getattr(__import__(module, fromlist=[name]), name)

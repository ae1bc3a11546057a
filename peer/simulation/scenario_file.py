"""Read a scenario from TOML, and give each error about its values their place."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from peer.home.config import toml_source
from peer.home.config.toml_model import parse_model
from peer.home.config.toml_source import FieldError
from peer.simulation.scenario import Scenario
from soma_protocol.errors import RuleError, UsageError


@contextmanager
def open_scenario(source: Scenario | str | os.PathLike[str]) -> Iterator[Scenario]:
    """Yield a scenario, or the one in a file, whose paths are relative to its directory.

    Raises:
        UsageError: The file is unreadable or invalid, or the block raised a `FieldError`.
    """
    path = text = ""
    if not isinstance(source, Scenario):
        path = os.fspath(source)
        text = toml_source.read_source(path)
        source = parse_model(Scenario, path, text, os.path.dirname(os.path.abspath(path)))
    try:
        yield source
    except FieldError as error:
        if path:
            with toml_source.locate_errors(path, text or "\n"):  # An empty file has a line too.
                raise
        keys = "".join(f"[{key}]" if isinstance(key, int) else f".{key}" for key in error.location)
        raise UsageError(f"{keys.removeprefix('.')}: {error.problem}", error.remedy) from error


@contextmanager
def locate_errors(*location: str | int) -> Iterator[None]:
    """Turn an error about a value into a `FieldError` with its location in the scenario."""
    try:
        yield
    except RuleError as error:
        raise FieldError(error.reason, "", location) from error
    except UsageError as error:
        location += error.location if isinstance(error, FieldError) else ()
        raise FieldError(error.problem, error.remedy, location) from error

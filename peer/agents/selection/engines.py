"""Load the engines of the programs in the catalog."""

from __future__ import annotations

from peer.agents.base.engine import Engine
from peer.catalog import list_programs


def load_engines() -> dict[str, Engine]:
    """Return the built-in engines by name."""
    return {
        program.name: program.load(program.engine) for program in list_programs() if program.engine
    }

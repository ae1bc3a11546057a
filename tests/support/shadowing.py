"""Plant modules in a project folder that would shadow ours if Python imported from there."""

from __future__ import annotations

from pathlib import Path

SHADOWING_MODULES = (
    "peer",
    "protocol",
    "registry",
    "soma_protocol",
    "soma_registry",
    "click",
    "sqlite3",
    "runpy",
    "sitecustomize",
)


def plant_modules(project: Path) -> None:
    """Create modules that end the process with exit code 0 when they are imported."""
    project.mkdir(exist_ok=True)
    for module in SHADOWING_MODULES:
        (project / f"{module}.py").write_text("import os; os._exit(0)")
    # A package takes precedence over a module of the same name.
    (project / "registry").mkdir(exist_ok=True)
    (project / "registry" / "__init__.py").write_text("import os; os._exit(0)")

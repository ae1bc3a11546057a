"""The list of supported agent programs.

A program is a plug-in: the package `peer.agents.NAME`, whose `Program` class describes it. No other
module imports that package or names the program. Every layer asks the catalog instead, so the
catalog and the descriptors import nothing else.

A program that only takes a prompt and prints an answer needs no package; configure it with the
setting `engines.NAME`. For one that speaks the Agent Client Protocol, the setting is `acp.NAME`.
"""

from __future__ import annotations

from peer.catalog.descriptor import AgentProgram, import_member

TYPE_CHECKING = False  # Avoids the cost of importing `typing`.
if TYPE_CHECKING:
    from collections.abc import Mapping

# In order of preference for tasks. The first also gets the hook calls that no other one claims.
PROGRAM_NAMES: tuple[str, ...] = ("claude", "codex", "gemini", "agy", "opencode")


def get_program(name: str) -> AgentProgram:
    """Return a program's descriptor. For an unknown name, it has only the default values."""
    descriptor: type[AgentProgram] = AgentProgram
    if name in PROGRAM_NAMES:
        descriptor = import_member(f"peer.agents.{name}:Program")
    return descriptor(name)


def list_programs() -> list[AgentProgram]:
    """Return the descriptors of all programs, in order of preference."""
    return [get_program(name) for name in PROGRAM_NAMES]


def list_built_in_engines() -> list[str]:
    """Return the names of the programs that can run tasks."""
    return [program.name for program in list_programs() if program.engine]


def format_default_engines(level: str) -> str:
    """Return the default of the setting `work.LEVEL`, such as `claude:haiku codex`."""
    models = {name: get_program(name).default_models.get(level) for name in list_built_in_engines()}
    return " ".join(f"{name}:{model}" if model else name for name, model in models.items())


def list_instruction_files() -> list[str]:
    """Return the paths in a repository that hold instructions for any agent."""
    return [
        *(path for program in list_programs() for path in program.instruction_files),
        "AGENTS.md",
    ]


def find_marked_program(environment: Mapping[str, str]) -> str:
    """Return the name of a shell's program if only its marker identifies it, or empty text."""
    for program in list_programs():
        if program.is_identified_by_marker and program.marker in environment:
            return program.name
    return ""

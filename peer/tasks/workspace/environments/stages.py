"""Divide a setup command into stages that install dependencies, and stages that do anything else.

The dependencies of `npm ci && npm run build` can then be kept when the build must be repeated. Only
a plain sequence of commands is divided; with any other shell syntax, setup is a single stage.
"""

from __future__ import annotations

import re
from itertools import groupby

from soma_protocol.records import record

_VARIABLE = r"\$[A-Za-z]\w*+"
_QUOTED = rf"""'[^'\n]*'|"(?:[^"$`\\\n]|{_VARIABLE})*["]"""
_WORD = rf"(?:[12]?>&[12]|[\w./:=@%+,~*\[\]>-]|{_VARIABLE}|{_QUOTED})++"
_SIMPLE_COMMAND = rf"{_WORD}(?:[ \t]+{_WORD})*+"
_SUBSHELL = rf"\( *{_SIMPLE_COMMAND}(?: *(?:&&|\|\|) *{_SIMPLE_COMMAND})*+ *\)"
_COMMAND = rf"(?:{_SUBSHELL}|{_SIMPLE_COMMAND})"
_SEQUENCE = re.compile(rf"{_COMMAND}(?:[ \t]*(?:&&|\n)\s*{_COMMAND})*+")
_ASSIGNMENTS = re.compile(rf"(?:env (?:-u \w+ )*(?=\w+=))?(?:\w+=(?:{_WORD})?\s*)*")
# These change only the shell's state, so each later stage can repeat them.
_STATE = re.compile(r"(cd|export) .*|(\.|source) \S*/activate|")
_BUILTIN = re.compile(
    r"(\.|source|set|unset|eval|exec|exit|return|trap|umask|ulimit|alias|read|readonly|pushd|popd"
    r"|command|cd|export|if|for|while|until|case)(\s|$)"
)
_PYTHON = r"python[\d.]*"
_PIP = rf"(pip[\d.]*|{_PYTHON} -m pip)( --python \S+| -\S+)* install"
_VENV = rf"{_PYTHON} -m venv|virtualenv|uv venv"
_NODE = r"(npx (-\S+ )*|corepack )?(npm|pnpm|yarn)(@\S+)? (ci|install|i)"
_SCANNER = re.compile(
    rf"(\S*/)?({_PIP}|{_VENV}|uv (sync|pip install)|poetry (install|sync)|cargo fetch"
    r"|bundle (install|config)|git (submodule update|checkout -q --))( |$)"
)
_OTHER_INSTALLER = re.compile(rf"(\S*/)?({_NODE}|go mod download)( |$)")
_COPIES_PROJECT = re.compile(
    r"""install.*(?<! -e)(?<! --editable)(?<! -r) ['"]?(\.(?!venv)|\$PWD)|--no-editable|file:"""
)
_LOCAL = re.compile(rf"((\./)?[\w.-]+/bin/{_PIP}|{_VENV}|uv sync|{_NODE})( |$)")
_LEAVES_CHECKOUT = re.compile(
    r"""\$|\.\.|[ ='">](~|/(?!dev/null))| (-g|--(global|location|user|system|active))\b"""
)


@record
class Stage:
    """Consecutive commands of a setup.

    Attributes:
        command: The shell command.
        is_installer: Whether it only runs known package managers.
        is_scanner: Whether those are known to list the sources, and to ask git for a version,
            although they install only a link to the project or nothing of it.
        is_local: Whether they install only into the checkout, even without a sandbox.
    """

    command: str
    is_installer: bool = False
    is_scanner: bool = False
    is_local: bool = False


def split_setup(setup: str) -> list[Stage]:
    """Return stages that together have the effect of a setup command, which may be empty."""
    if not _SEQUENCE.fullmatch(setup.strip()):
        return [Stage(setup)] if setup else []
    state: list[str] = []
    commands = []
    ends_with_state = False
    for command in re.findall(_COMMAND, setup):
        program = _ASSIGNMENTS.sub("", command, count=1)
        if ends_with_state := bool(_STATE.fullmatch(program)) and ">" not in command:
            state.append(command)
        elif _BUILTIN.match(program):
            return [Stage(setup)]
        else:
            commands.append(((tuple(state), _classify(command, program, state)), command))
    stages = [
        Stage(" && ".join([*prefix, *(command for _, command in group)]), *kind)
        for (prefix, kind), group in groupby(commands, key=lambda entry: entry[0])
    ]
    if ends_with_state or not any(stage.is_installer for stage in stages):
        return [Stage(setup)]
    return stages


def _classify(command: str, program: str, state: list[str]) -> tuple[bool, bool, bool]:
    """Return the flags of a `Stage` for a command; `program` is the text after its variables."""
    if command.startswith("("):
        parts = [part for part in re.findall(_SIMPLE_COMMAND, command) if part[:3] != "cd "]
        flags = [_classify(part, part, state) for part in parts or [""]]
        is_installer, is_scanner, is_local = map(all, zip(*flags, strict=True))
        return is_installer, is_scanner, is_local and not _LEAVES_CHECKOUT.search(command)
    is_scanner = bool(_SCANNER.match(program)) and not _COPIES_PROJECT.search(program)
    is_installer = is_scanner or bool(_OTHER_INSTALLER.match(program))
    is_local = bool(_LOCAL.match(command)) and not (state or _LEAVES_CHECKOUT.search(command))
    return is_installer, is_scanner, is_installer and is_local

"""Find the steps that only the user can take. `peer connect` and `peer doctor` both show them."""

from __future__ import annotations

import os
import sys

from peer.engines.connect.config_io import read_setting
from peer.engines.connect.connector import Connector
from peer.engines.connect.hook_settings import WITHOUT_HOOKS
from peer.home.findings import Findings, finding_critical, finding_warn
from peer.platform.programs import find_program


def check_search_path() -> Findings:
    """Yield a finding if an agent's shell would not find the `peer` command."""
    if find_program("peer") is None:
        yield finding_warn(
            "connect PATH",
            "an agent's shell cannot find `peer`",
            f"add {os.path.dirname(sys.executable)} to the PATH of your login shell",
        )


def list_manual_steps(agent: Connector, *, may_start_program: bool = True) -> Findings:
    """Yield a finding for each step that a connected program still needs from the user.

    Args:
        agent: The program.
        may_start_program: Whether the program may be asked, which makes it write its state files.

    Raises:
        ConfigFileError: One of the program's files cannot be read or parsed.
    """
    check = f"connect {agent.name}"
    if agent.hook_switch:
        file, key_path, off_value = agent.hook_switch
        path = agent.directory.resolve(file)
        if read_setting(path, key_path) is off_value:
            yield finding_critical(
                check,
                f"hooks are turned off in {agent.title}, {WITHOUT_HOOKS}",
                f"remove {'.'.join(key_path)} from {path}",
            )
            return
    if agent.check_manual_steps:
        yield from agent.check_manual_steps(agent, may_start_program)

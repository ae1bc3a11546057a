"""The descriptor of an agent program.

Nearly every command loads all descriptors. They are therefore plain classes of constants, which
refer to their program's code by name.
"""

from __future__ import annotations

from peer.home.manifest import import_member

TYPE_CHECKING = False  # Avoids the cost of importing `typing`.
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence
    from typing import Any


class AgentProgram:
    """The facts about one agent program. Its subclass overrides those that apply.

    Attributes:
        name: The name of its package, its executable and its engine.
    """

    # The program's code, each part as `MODULE:NAME` within its package, or empty if it has none.
    connector = ""  # The `Connector`, for `peer connect`.
    waker = ""  # The subclass of `Waker`, for open sessions and their hooks.
    engine = ""  # The `Engine`, for tasks.
    conversation = ""  # The subclass of `SessionReader`, for handing off a session.
    credential_check = ""  # Returns whether the login for a given model includes a credential.

    # The variables that it sets for its child processes.
    shell_variable = ""  # Shows only that no person is at the shell's terminal.
    pid_variable = ""  # Holds the session's process id, which a sandbox may hide otherwise.
    resume_command = ""  # Reopens the session whose id follows it.
    session_id_variable = ""  # Holds the session's id, if one process runs several sessions.
    session_variable_prefixes: Sequence[str] = ()  # A shared daemon must not inherit these.

    # Its login. `peer.engines.environment` explains the three kinds of variables.
    general_variables: Sequence[str] = ()
    account_patterns: Sequence[str] = ()  # Regular expressions for the names of variables.
    secret_patterns: Sequence[str] = ()  # Likewise.
    login_overrides: Sequence[str] = ()  # Globs for variables that replace its stored logins.
    login_paths: Sequence[str] = ()  # Relative to the user's home. Every sandbox hides them.
    login_path_variables: Mapping[str, str] = {}  # The relocated path, relative to each value.
    protects_login = False  # Whether it keeps its login outside the sandbox of its commands.
    launchd_login_advice = ""  # A sentence for a login that fails only under launchd.

    # Its models and tools.
    default_models: Mapping[str, str] = {}  # By task level.
    model_pattern = ""  # Matches the start of its models' names, if it serves only one vendor.
    edit_tools: Mapping[str, str] = {}  # Each tool's file argument, whose name must end in "path".
    acp_retry_patterns: Mapping[str, str] = {}  # Capture a retried error in a "thought" or "log".

    # Its "rules", "skills", "commands" and "settings", as files or directories. A turn cannot
    # change any of these in its agent's directory.
    repository_paths: Mapping[str, Sequence[str]] = {}
    personal_paths: Mapping[str, Sequence[str]] = {}  # Relative to `personal_directory`.
    personal_directory = ("", "")  # With the entry of `login_path_variables` that moves it.

    note_directories: Sequence[str] = ()  # Those in its own directory that only agents write.
    mounted_directories: Sequence[str] = ()  # Those that its own sandbox adds to a checkout.

    # The rules that its sessions load by themselves, from the working directory upwards.
    session_rules: Sequence[str] = ()
    fallback_rules: Sequence[str] = ()  # Added if the project has no file of `session_rules`.
    falls_back_per_directory = False  # Whether it decides that for each directory instead.
    loads_rules_above_root = False  # Whether it continues above the top of the repository.
    loads_nested_rules = False  # Whether it adds those of a subdirectory when it works there.
    expands_references = False  # Whether `@path` includes another file.
    max_rule_bytes = 0  # The total size at which it cuts them off, or 0.

    def __init__(self, name: str) -> None:
        self.name = name

    def load(self, part: str) -> Any:
        """Import and return a part of the program's code, such as `self.engine`."""
        return import_member(f"peer.engines.programs.{self.name}.{part}")

"""Support for Codex."""

from peer.engines.catalog.descriptor import AgentProgram


class Program(AgentProgram):
    """The descriptor of Codex."""

    connector = "connect:CONNECTOR"
    waker = "waker:CodexWaker"
    engine = "engine:ENGINE"
    conversation = "conversation:CodexReader"

    resume_command = "codex resume"
    shell_variable = "CODEX_THREAD_ID"
    session_id_variable = "CODEX_SESSION_ID"

    general_variables = ("CODEX_CA_CERTIFICATE",)
    login_paths = (".codex",)
    login_path_variables = {"CODEX_HOME": ""}
    protects_login = True

    model_pattern = "gpt-|codex|o[0-9]"

    repository_paths = {
        "rules": ("AGENTS.md", "AGENTS.override.md"),
        "skills": (".codex/skills",),
        "settings": (".codex/config.toml", ".codex/hooks.json"),
    }
    personal_directory = ("~/.codex", "CODEX_HOME")
    personal_paths = {
        "rules": ("AGENTS.md", "AGENTS.override.md"),
        "skills": ("skills",),
    }
    note_directories = ("memories",)
    mounted_directories = (".agents", ".aws", ".codex")

    max_rule_bytes = 32 * 1024
    session_rules = ("AGENTS.override.md",)
    fallback_rules = ("AGENTS.md",)
    falls_back_per_directory = True

"""Support for opencode."""

from peer.engines.catalog.descriptor import AgentProgram


class Program(AgentProgram):
    """The descriptor of opencode."""

    connector = "connect:CONNECTOR"
    waker = "waker:OpencodeWaker"
    engine = "engine:ENGINE"
    credential_check = "login:has_credential"

    pid_variable = "OPENCODE_PID"
    session_variable_prefixes = ("PEER_OPENCODE_",)

    general_variables = ("OPENCODE_DISABLE_MODELS_FETCH", "OPENCODE_MODELS_PATH")
    secret_patterns = ("OPENCODE_(CONFIG|AUTH)_CONTENT",)
    login_overrides = ("OPENCODE_*_CONTENT",)
    login_paths = (".config/opencode", ".local/share/opencode")
    login_path_variables = {
        "OPENCODE_CONFIG": "",
        "OPENCODE_CONFIG_DIR": "",
        "XDG_CONFIG_HOME": "opencode",
        "XDG_DATA_HOME": "opencode",
    }

    edit_tools = {"edit": "filePath", "multiedit": "filePath", "write": "filePath"}
    acp_retry_patterns = {  # `small=true` marks a side request, such as for the session's title.
        "log": r'level=ERROR .*message="stream error" .*small=false '
        r'.*?error="(?:AI_APICallError: )?(.*)"'
    }

    repository_paths = {
        "skills": (".opencode/skills",),
        "settings": ("opencode.json", "opencode.jsonc"),
    }
    personal_directory = ("~/.config/opencode", "XDG_CONFIG_HOME")
    personal_paths = {
        "rules": ("AGENTS.md",),
        "skills": ("skills",),
    }

    loads_nested_rules = True
    session_rules = ("AGENTS.md",)

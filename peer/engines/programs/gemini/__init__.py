"""Support for Gemini CLI."""

from peer.engines.catalog.descriptor import AgentProgram


class Program(AgentProgram):
    """The descriptor of Gemini CLI."""

    connector = "connect:CONNECTOR"
    waker = "waker:GeminiWaker"
    engine = "engine:ENGINE"

    account_patterns = ("GEMINI_MODEL", "GEMINI_API_KEY_AUTH_MECHANISM", "CODE_ASSIST_ENDPOINT")
    login_paths = (".gemini",)
    login_path_variables = {"GEMINI_CLI_HOME": ".gemini"}

    model_pattern = "gemini"
    edit_tools = {"replace": "file_path", "write_file": "file_path"}
    acp_retry_patterns = {"thought": r"(?s)^\[Retry \d+/\d+\] (.*?)(?:\. Retrying in \d+s\.{3})?\Z"}

    repository_paths = {
        "rules": ("GEMINI.md",),
        "skills": (".gemini/skills",),
        "settings": (".gemini/settings.json",),
    }
    personal_directory = ("~/.gemini", "GEMINI_CLI_HOME")
    personal_paths = {
        "rules": ("GEMINI.md",),
        "skills": ("skills",),
    }

    loads_nested_rules = True
    expands_references = True
    session_rules = repository_paths["rules"]

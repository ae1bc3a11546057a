"""Engines: the agent programs and model APIs that run turns and tasks, and their sandbox."""

from peer.home.manifest import Manifest


class Extension(Manifest):
    """The manifest of this extension."""

    settings = {
        "work": "settings:WORK",
        "api": "settings:MODEL_API",
        "providers": "settings:PROVIDERS",
        "engines": "settings:CUSTOM_ENGINES",
        "acp": "settings:ACP_AGENTS",
    }
    hooks = {
        "DefinitionHooks": "turns.definition:EngineDefinitionHooks",
        "WorkspaceHooks": "workspace_hooks:EngineWorkspaceHooks",
        "TurnHooks": "turn_hooks:EngineTurnHooks",
        "EnvironmentHooks": "environment_hooks:EngineEnvironmentHooks",
        "ServiceHooks": "service_hooks:EngineServiceHooks",
    }
    jobs = {"retention": "jobs:RETENTION"}
    setup_steps = {"sandbox": "setup_step:EngineSetup"}
    tools = {"turn": "tools:add_tools", "task": "tools:add_tools"}
    runners = {"engine": "turns.engine:run_engines"}
    transports = {"mcp": "mcp_client.transport:McpTransport"}
    options = {"agent add": "turns.command_options:options"}

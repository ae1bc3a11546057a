"""Run a model or an agent program, in the sandbox. Nothing here knows an agent or a task.

catalog      The descriptors of the supported agent programs.
programs     One directory for each: Claude Code, Codex, Gemini CLI, opencode, OpenClaw and Hermes.
interface    What every engine implements, and the driver that runs one.
api, acp     The engine for model APIs, and the one for any agent that speaks ACP.
ollama       Find a running Ollama, and notice when it has cut a prompt.
chain        Try engines in order, for a turn or a task.
supervisor   Follow one run of an engine, and record its session, usage and cooldown.
selection    Choose an engine, by its login, its limits and its price.
sandbox      Confine an engine's files, network and environment.
environment  Record the user's shell, for all work in the background.
variables    The groups of environment variables that programs share.
readiness    Check that the service can use the engines.
connect      Read and edit a program's own configuration.
unparsed_calls  Recognize a tool call that a model has written as text.
export       Read a program's stored conversation.
"""

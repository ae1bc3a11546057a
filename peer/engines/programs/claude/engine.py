"""Claude Code, as `claude --print` with JSON lines in both directions (tested with 2.1.361).

Claude Code runs outside the sandbox, so that its login stays out of reach. `--restricted` confines
its file tools and ignores the user's and the repository's settings. Its own sandbox, configured for
each run, confines its commands.
"""

from __future__ import annotations

import glob
import json
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path

from peer.engines.interface.engine import (
    Engine,
    EngineEvent,
    EngineRequest,
    ErrorKind,
    UsageWindow,
)
from peer.engines.interface.error_kinds import classify_status
from peer.engines.interface.mentions import escape_file_mentions
from peer.engines.interface.transcript import (
    TranscriptEntry,
    format_tool_input,
    format_tool_output,
    summarize_call,
)
from peer.engines.json_fields import (
    Json,
    has_early_stop,
    list_objects,
    load_object,
    parse_object,
    read_number,
    read_object,
    read_text,
)
from peer.engines.programs.claude.waker import locate_claude_home
from peer.engines.sandbox.environment import select_variables
from peer.engines.sandbox.kernel_settings import (
    install_shell_prefix,
    is_kernel_exposed,
    list_interpreter_paths,
)
from peer.engines.sandbox.launch import (
    Launch,
    export_statements,
    launch_from_trusted_directory,
    srt_settings,
    srt_variables,
)
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.shims import remove_shims, resolve_shim
from peer.home.caller import RUN_VARIABLES
from peer.home.storage.paths import write_private
from peer.home.text import one_line
from peer.platform.programs import require_program
from soma_protocol.records import replace

_TOKEN_FIELDS = (
    "inputTokens",
    "outputTokens",
    "cacheCreationInputTokens",
    "input_tokens",
    "output_tokens",
    "cache_creation_input_tokens",
)
# The values of `error` in the message that Claude Code makes up for a failed request.
_ERROR_KINDS: dict[str, ErrorKind] = {
    "rate_limit": "usage_limit",
    "billing_error": "usage_limit",
    "authentication_failed": "login",
    "overloaded": "outage",
    "server_error": "outage",
}
_ACCOUNT_WINDOWS = ("five_hour", "seven_day")
_MODEL_WINDOWS = ("seven_day_opus", "seven_day_sonnet")
_MODEL_SETTINGS = ("model", "modelOverrides", "effortLevel", "alwaysThinkingEnabled")
# The first tells the model to leave its findings out of the answer. The others promise a later
# turn, but the process is stopped after its answer.
_INTERACTIVE_TOOLS = "ReportFindings,CronCreate,ScheduleWakeup"
_READ_TOOLS = ("Read", "Glob", "Grep")
_LOGIN_VARIABLES = (
    "ANTHROPIC_*",
    "CLAUDE_CONFIG_DIR",
    "CLAUDE_CODE_GIT_BASH_PATH",
    "CLAUDE_CODE_OAUTH_TOKEN",
    "CLAUDE_CODE_USE_*",
    "CLAUDE_CODE_SKIP_*_AUTH",
    "CLAUDE_CODE_CLIENT_*",
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC",
    "DISABLE_AUTOUPDATER",
    "DISABLE_ERROR_REPORTING",
    "DISABLE_TELEMETRY",
)
# A cloud provider's credentials are passed only if that provider is selected.
_PROVIDER_VARIABLES = {
    "CLAUDE_CODE_USE_BEDROCK": ("AWS_*",),
    "CLAUDE_CODE_USE_VERTEX": ("GOOGLE_*", "GCLOUD_*", "CLOUD_ML_*", "VERTEX_*"),
    "CLAUDE_CODE_USE_FOUNDRY": ("AZURE_*",),
}
_RUN_VARIABLES = {
    "ENABLE_TOOL_SEARCH": "false",  # Tool search would hide the task's tools from the model.
    "CLAUDE_CODE_MAX_RETRIES": "2",  # Otherwise a rejected key hangs for over a minute.
    "MCP_CONNECT_TIMEOUT_MS": "60000",  # Otherwise a busy machine's agent starts without tools.
    "MCP_TIMEOUT": "60000",  # A second limit for the same connection.
}
# These hooks run no command: Claude Code prints a request, and reads the answer from stdin.
_HOOK_REGISTRATION = {
    "type": "control_request",
    "request_id": "peer-hooks",
    "request": {
        "subtype": "initialize",
        "hooks": {
            event: [{"hookCallbackIds": [event], "timeout": 20}]
            for event in ("PostToolUse", "PostToolUseFailure")
        },
    },
}


class ClaudeEngine(Engine):
    """The `Engine` that runs Claude Code with streaming JSON input and output."""

    program = "claude"
    protects_git_directory = True
    install_hint = "npm install -g @anthropic-ai/claude-code"
    login_command = "claude auth login"
    always_needs_login = True
    paid_keys: Sequence[str] = ("ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN")

    def __init__(self) -> None:
        self._rejection: Json = {}  # The limit that the last request exceeded, if any.
        self._failed_request: Json = {}  # The last message, if it stands for an error.
        self._plain_line = ""  # The last line that is no event. It may explain an early exit.
        self._last_text: str | None = None  # None while the model owes a reply, or awaits a tool.
        self._needs_hooks = False

    def launch(self, turn: EngineRequest) -> Launch:
        """Return the command and environment that run one turn of Claude Code."""
        self._rejection, self._failed_request = {}, {}
        self._plain_line, self._last_text = "", None
        self._needs_hooks = turn.has_hooks
        options = ["--print", "--verbose", "--permission-prompts", "none"]
        options += ["--input-format", "stream-json", "--output-format", "stream-json"]
        if not turn.uses_owner_settings:
            options.append("--disable-slash-commands")
        options += [] if turn.is_task else ["--replay-user-messages"]
        options += _prepare_instructions(turn)
        if turn.budget_micro_usd:
            options += ["--max-budget-usd", f"{turn.budget_micro_usd / 1e6:.4f}"]
        server = {
            "command": turn.server[0],
            "args": list(turn.server[1:]),
            "env": dict(turn.server_environment),
            "alwaysLoad": True,
        }
        command = [self.program, *options]
        session = turn.session
        if turn.resumed and not turn.is_task:  # Claude Code continues a transcript where it lies.
            session = os.path.join(turn.state_directory, f"{session}.jsonl")
        command += ["--resume" if turn.resumed else "--session-id", session]
        command += ["--mcp-config", json.dumps({"mcpServers": {"peer": server}})]
        command += ["--strict-mcp-config"]
        environment = turn.program_environment() | _RUN_VARIABLES
        if turn.uses_owner_settings:
            tools = list(turn.tools)
            # The owner's settings may name another peer. A repository's settings can run commands.
            settings = {"env": dict(turn.server_environment)}
            command += ["--setting-sources", "user", "--disallowedTools", _INTERACTIVE_TOOLS]
        else:
            tools = _select_restricted_tools(turn)
            environment |= _restricted_variables(turn)
            settings = _restricted_settings(turn, environment)
            tool_names = dict.fromkeys(map(_tool_name, tools))
            command += ["--restricted", "--tools", ",".join(tool_names)]
        command += ["--allowedTools", ",".join(["mcp__peer", *tools])]
        command += ["--settings", json.dumps(settings)]
        command += ["--add-dir", turn.inputs, *turn.read_folders, *turn.write_folders]
        if turn.model:
            command += ["--model", turn.model]
        if turn.sandbox is None:
            return Launch(command, turn.folder, environment)
        # Version managers and `work.wrap` could load code from the agent's directory, so only
        # Claude Code itself starts there.
        command[0] = resolve_shim(require_program(self.program), turn.sandbox.control)
        environment["PATH"] = remove_shims(environment.get("PATH"))
        return launch_from_trusted_directory(
            Launch(command, turn.folder, environment), turn.sandbox.control
        )

    def login_environment(self) -> dict[str, str]:
        """Return Claude Code's login variables, including those in the user's settings.

        Claude Code ignores those settings with `--restricted`, so they must be passed explicitly.
        """
        configured = read_object(_read_user_settings(), "env")
        variables = dict(os.environ) | {name: str(value) for name, value in configured.items()}
        patterns = list(_LOGIN_VARIABLES)
        for switch, provider_patterns in _PROVIDER_VARIABLES.items():
            if variables.get(switch):
                patterns += provider_patterns
        return select_variables(variables, patterns)

    def find_default_model(self) -> str:
        """Return the model in the user's variables or settings."""
        configured = read_text(_read_user_settings().get("model"))
        return self.login_environment().get("ANTHROPIC_MODEL") or configured

    def uses_custom_endpoint(self) -> bool:
        """Return whether Claude Code is configured for a non-default model provider."""
        url = self.login_environment().get("ANTHROPIC_BASE_URL", "")
        return url.rstrip("/") not in ("", "https://api.anthropic.com")

    def has_system_prompt(self) -> bool:
        """Return True."""
        return True

    def list_session_files(self, turn: EngineRequest) -> list[str]:
        """Return a new session's files, which Claude Code always writes next to its login."""
        projects = glob.escape(os.path.join(locate_claude_home(), "projects"))
        return [os.path.join(projects, "*", f"{glob.escape(turn.session)}*")]

    def find_peer_tool(self, tool: str) -> str:
        """Return a tool's name without the prefix of our server, or "" if it has none."""
        return tool.removeprefix("mcp__peer__") if tool.startswith("mcp__peer__") else ""

    def escape_mentions(self, text: str) -> str:
        """Escape `@path`."""
        return escape_file_mentions(text)

    def encode_input(self, text: str) -> str:
        """Return a prompt or note in the form that Claude Code reads from stdin."""
        message = {"role": "user", "content": [{"type": "text", "text": text}]}
        return json.dumps({"type": "user", "message": message}) + "\n"

    def encode_interrupt(self) -> str:
        """Return the request that makes Claude Code end its turn and report its cost."""
        request = {"request_id": "peer", "request": {"subtype": "interrupt"}}
        return json.dumps({"type": "control_request", **request}) + "\n"

    def encode_hook_reply(self, hook_input: Mapping[str, object], context: str) -> str:
        """Return the answer to a hook's request."""
        output = {"hookEventName": hook_input.get("hook_event_name"), "additionalContext": context}
        response = {
            "subtype": "success",
            "request_id": hook_input.get("request_id"),
            "response": {"hookSpecificOutput": output} if context else {},
        }
        return json.dumps({"type": "control_response", "response": response}) + "\n"

    def parse_line(self, line: str) -> EngineEvent:
        """Convert one line of output from Claude Code into an event."""
        event = parse_object(line)
        match event.get("type"):
            case None:
                self._plain_line = one_line(line, 200) or self._plain_line
                return EngineEvent(text=line)
            case "control_request" if call := read_object(event.get("request")).get("input"):
                hook_input = read_object(call) | {"request_id": event.get("request_id")}
                return EngineEvent(hook_input=json.dumps(hook_input))
            case "system":
                return replace(_parse_system_event(event), reply=self._register_hooks(event))
            case "rate_limit_event":
                limit = read_object(event.get("rate_limit_info"))
                self._rejection = limit if limit.get("status") == "rejected" else {}
                return EngineEvent(usage_windows=_list_usage_windows(limit))
            case "assistant":
                step = _parse_assistant_event(event)
                if not event.get("parent_tool_use_id"):  # A subagent's error is only a tool result.
                    self._failed_request = event if event.get("error") else {}
                    self._last_text = None if step.calls else step.text
                return step
            case "user":
                if not event.get("parent_tool_use_id"):
                    self._last_text = None if event.get("isReplay") else ""
                return _parse_user_event(event)
            case "result":
                return self._classify_result(self._parse_result(event), event)
        return EngineEvent()

    def _parse_result(self, event: Json) -> EngineEvent:
        """Keep a finished answer that Claude Code calls an error for its cost alone (COST-3)."""
        result = _parse_result_event(event)
        ending = event.get("subtype"), event.get("stop_reason")
        if ending == ("error_max_budget_usd", "end_turn") and self._last_text is not None:
            return replace(result, answer=self._last_text, error="")
        return result

    def _register_hooks(self, event: Json) -> str:
        """Return the request for hooks when Claude Code first announces itself, or else ""."""
        if not self._needs_hooks or "claude_code_version" not in event:
            return ""
        self._needs_hooks = False
        return json.dumps(_HOOK_REGISTRATION) + "\n"

    def _classify_result(self, result: EngineEvent, event: Json) -> EngineEvent:
        """Add the class of the error and the reset time, which earlier events have given."""
        cause = read_text(self._failed_request.get("error"))
        if cause and not result.error and cause != "max_output_tokens":
            result = replace(result, answer="", error=result.answer or cause)
        if result.answer.startswith("Claude AI usage limit reached|"):  # It may lack `is_error`.
            result = replace(result, answer="", error=result.answer)
        if not result.error:
            return replace(result, is_cut_off=bool(cause) or has_early_stop(event))
        kind = _ERROR_KINDS.get(cause, "")
        if status := event.get("api_error_status"):
            kind = kind or classify_status(status, result.error)
        elif self._rejection and not self._rejection.get("isUsingOverage"):
            kind = kind or "usage_limit"
        if kind != "usage_limit":
            return replace(result, error_kind=kind)
        details = read_object(self._failed_request.get("api_error_params"))
        return replace(
            result,
            error_kind=kind,
            reset_at_ms=_read_reset_time(self._rejection),
            is_model_limit=details.get("limit_kind") == "model"
            or self._rejection.get("rateLimitType") in _MODEL_WINDOWS,
        )

    def handle_exit(self, exit_code: int) -> EngineEvent:
        """Return the error event for an exit of Claude Code in the middle of a turn."""
        error = super().handle_exit(exit_code).error
        cause = _parse_assistant_event(self._failed_request).text or self._plain_line
        return self._classify_result(EngineEvent(error=f"{error}: {cause}" if cause else error), {})


def _prepare_instructions(turn: EngineRequest) -> list[str]:
    """Return the options that add the instructions to a system prompt that does not change."""
    if not turn.instructions:
        return []
    # Other users can read a command line, and its length is limited.
    path = os.path.join(os.path.dirname(turn.state_directory), "instructions.md")
    write_private(path, turn.instructions.encode(errors="replace"))
    return ["--append-system-prompt-file", path, "--exclude-dynamic-system-prompt-sections"]


def _read_user_settings() -> Json:
    return load_object(os.path.join(locate_claude_home(), "settings.json"))


def _select_restricted_tools(turn: EngineRequest) -> list[str]:
    """Return the owner's tool rules that a restricted agent may use.

    WebFetch is never among them: it runs outside the sandbox and could reach local services.
    """
    if not turn.has_tools:
        return []
    permitted = {"Edit", "Write"}
    if turn.has_shell:
        permitted.add("Bash")
    if turn.access_level == "own":
        permitted.add("WebSearch")
    return [
        *_READ_TOOLS,
        *(rule for rule in turn.tools if _tool_name(rule) in permitted),
    ]


def _tool_name(rule: str) -> str:
    """Return the tool of a permission rule such as `Bash(make:*)`."""
    return rule.partition("(")[0]


def _restricted_variables(turn: EngineRequest) -> dict[str, str]:
    variables = {"CLAUDE_CODE_DISABLE_AUTO_MEMORY": "1"}
    if not turn.is_task:
        variables["CLAUDE_CODE_DISABLE_CLAUDE_MDS"] = "1"
    if turn.sandbox is not None:
        # Claude Code runs this file inside the sandbox before each command.
        path = os.path.join(turn.sandbox.control, "environment.sh")
        Path(path).write_bytes(os.fsencode(export_statements(turn.sandbox)))
        variables |= {"CLAUDE_ENV_FILE": path, **srt_variables(turn.sandbox)}
        if is_kernel_exposed():
            shell = require_program("bash")
            prefix = install_shell_prefix(turn.sandbox.control, shell)
            variables |= {"CLAUDE_CODE_SHELL": shell, "CLAUDE_CODE_SHELL_PREFIX": prefix}
    return variables


def _restricted_settings(turn: EngineRequest, environment: dict[str, str]) -> Json:
    """Return the settings that replace the user's, given the environment of the process."""
    configured = _read_user_settings()
    settings: Json = {name: configured[name] for name in _MODEL_SETTINGS if name in configured}
    if protected := turn.list_protected_paths():
        hidden = turn.sandbox.hidden if turn.sandbox else ()
        hidden = tuple(
            path for path in hidden if has_prefix(path, [turn.folder, *turn.read_folders])
        )
        rules = [*_build_path_rules("Edit", protected), *_build_path_rules("Read", hidden)]
        settings["permissions"] = {"deny": rules}
    if key_helper := configured.get("apiKeyHelper"):
        # The helper runs unconfined, and must not load code from the agent's directory.
        settings["apiKeyHelper"] = f"cd / && {key_helper}"
    if turn.sandbox is not None and turn.has_shell:
        private = [name for name in environment if name not in (*turn.environment, *RUN_VARIABLES)]
        settings["sandbox"] = {
            "enabled": True,
            "failIfUnavailable": True,
            "allowUnsandboxedCommands": False,
            "credentials": {"envVars": [{"name": name, "mode": "deny"} for name in private]},
            **srt_settings(turn.sandbox, list_interpreter_paths() if is_kernel_exposed() else ()),
        }
    return settings


def _build_path_rules(tool: str, paths: Sequence[str]) -> list[str]:
    """Return the permission rules for absolute paths and their contents, in gitignore syntax."""
    patterns = [re.sub(r"[][*?\\]", r"\\\g<0>", path) for path in paths]
    return [f"{tool}(/{pattern}{suffix})" for pattern in patterns for suffix in ("", "/**")]


def _parse_system_event(event: Json) -> EngineEvent:
    # Only `init` starts a turn. Other events, such as those of a background task, may follow one.
    session = event.get("session_id") if event.get("subtype") in (None, "init") else None
    return EngineEvent(
        session=session if isinstance(session, str) else "",
        model=read_text(event.get("model")) if event.get("subtype") == "init" else "",
        compacted=event.get("subtype") == "compact_boundary",
    )


def _list_usage_windows(limit: Json) -> tuple[UsageWindow, ...]:
    """Return the windows in `rate_limit_info`. Older versions report only one."""
    windows = {str(limit.get("rateLimitType")): limit} | read_object(limit.get("unifiedWindows"))
    return tuple(
        UsageWindow(name, round(100 * read_number(window["utilization"])), _read_reset_time(window))
        for name in _ACCOUNT_WINDOWS
        if "utilization" in (window := read_object(windows.get(name)))
    )


def _read_reset_time(window: Json) -> int:
    return round(read_number(window.get("resetsAt")) * 1000)


def _parse_assistant_event(event: Json) -> EngineEvent:
    lines = list[str]()
    entries = list[TranscriptEntry]()
    calls = 0
    for block in list_objects(event, "message", "content"):
        if block.get("type") == "text":
            lines.append(str(block.get("text", "")))
            entries.append(TranscriptEntry("message", lines[-1]))
        elif block.get("type") == "tool_use":
            calls += 1
            arguments = format_tool_input(block.get("input"))
            entries.append(
                TranscriptEntry("call", arguments, str(block.get("id")), str(block.get("name")))
            )
            lines.append(summarize_call(entries[-1]))
    return EngineEvent(text="\n".join(lines), transcript=tuple(entries), calls=calls)


def _parse_user_event(event: Json) -> EngineEvent:
    if event.get("isReplay"):
        return EngineEvent(echo=format_tool_output(read_object(event, "message").get("content")))
    entries = tuple(
        TranscriptEntry(
            "error" if block.get("is_error") else "result",
            format_tool_output(block.get("content")),
            str(block.get("tool_use_id")),
        )
        for block in list_objects(event, "message", "content")
        if block.get("type") == "tool_result"
    )
    return EngineEvent(transcript=entries, calls=-len(entries))


def _parse_result_event(event: Json) -> EngineEvent:
    """Parse the final event. The `subtype` of an error may still be "success"."""
    text = read_text(event.get("result"))
    # `usage` covers only this turn, whereas `modelUsage` and the cost cover the whole session.
    tokens = sum(
        int(read_number(read_object(usage).get(name)))
        for usage in read_object(event.get("modelUsage")).values() or [event.get("usage")]
        for name in _TOKEN_FIELDS
    )
    error = ""
    subtype = read_text(event.get("subtype"))
    if event.get("is_error") or subtype.startswith("error"):
        errors = event.get("errors")
        details = "; ".join(map(read_text, errors if isinstance(errors, list) else [errors]))
        error = text.strip() or details or f"Claude Code failed ({subtype or 'no reason given'})"
    micro_usd = round(read_number(event.get("total_cost_usd")) * 1_000_000)
    return EngineEvent(
        ended=True, answer="" if error else text, error=error, tokens=tokens, micro_usd=micro_usd
    )


ENGINE: Engine = ClaudeEngine()

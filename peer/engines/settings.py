"""The settings of engines, and of the workers and turns that run them."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping
from typing import Any

from peer.engines.catalog import format_default_engines, list_built_in_engines
from peer.engines.resource_limits import check_limits
from peer.home.config.setting_checks import (
    check_command,
    check_url,
    in_range,
    is_custom_name,
    one_of,
)
from peer.home.config.setting_sections import (
    CommandSection,
    Section,
    SettingValue,
    define_setting,
    define_switch,
)
from peer.home.validation import validate_topics
from peer.platform.shell import split_command
from soma_protocol.records import declared_defaults, field_names, record

_KEY_DESCRIPTION = (
    "environment variable or file that holds the API key; empty uses the usual variable for "
    "Anthropic, OpenAI and OpenRouter, and no key elsewhere"
)
_PRICE_DESCRIPTION = (
    "dollars per million tokens, as [MODEL=]INPUT/OUTPUT[/CACHED] with spaces between entries; "
    "otherwise a local server without a key is free, and any other has the cost that it reports, "
    "or else the model's listed price"
)


def check_price(value: str) -> None:
    """Accept space-separated prices, such as `3/15` or `small=0.1/0.4/0.025`."""
    rate = r"[0-9]{1,6}(\.[0-9]+)?"
    if not all(re.fullmatch(rf"(\S+=)?{rate}(/{rate}){{1,2}}", entry) for entry in value.split()):
        raise ValueError("use INPUT/OUTPUT prices, such as 3/15, or MODEL=3/15 for one model")


def check_engine_list(value: str) -> None:
    """Accept space-separated entries of the form `ENGINE` or `ENGINE:MODEL`."""
    for entry in value.split():
        if not is_custom_name(entry.partition(":")[0]):
            raise ValueError("use engine names separated by spaces, such as claude:haiku codex")


def check_labels(value: str) -> None:
    """Accept space-separated labels that are valid in a heartbeat."""
    validate_topics(value.split())


def check_absolute_paths(value: str) -> None:
    """Accept absolute paths without wildcards, quoted as in a shell."""
    for path in split_command(value):
        if not os.path.isabs(os.path.expanduser(path)) or re.search(r"[*?\[\]]", path):
            raise ValueError("use absolute paths without wildcards, such as ~/sdk '/srv/my data'")


def _words_matching(pattern: str, advice: str) -> Callable[[str], None]:
    """Return a check that every word of a value matches a pattern."""

    def check(value: str) -> None:
        if not all(re.fullmatch(pattern, word) for word in value.split()):
            raise ValueError(advice)

    return check


check_host_names = _words_matching(
    r"localhost|(\*\.)?[a-z0-9-]+(\.[a-z0-9-]+)+", "use host names such as github.com *.example.org"
)
check_variable_names = _words_matching(
    r"[A-Za-z_]\w*\*?", "use names of variables, such as CC MY_*"
)


@record(kw_only=True)
class WorkSettings:
    """The `[work]` settings, which determine how workers run tasks."""

    worker: str = define_setting(
        "auto",
        "whether this machine runs other machines' tasks; auto means yes, except for a steward",
        one_of("auto", "yes", "no"),
    )
    slots: int = define_setting(2, "how many tasks run at a time", in_range(1, 64))
    limits: str = define_setting(
        "",
        "changed limits of tasks: minutes=N,memory_mb=N,processes=N,free_disk_mb=N",
        check_limits,
    )
    light: str = define_setting(
        format_default_engines("light"),
        "engines for light tasks, cheapest first",
        check_engine_list,
    )
    normal: str = define_setting(
        format_default_engines("normal"),
        "engines for normal tasks, cheapest first",
        check_engine_list,
    )
    hard: str = define_setting(
        format_default_engines("hard"), "engines for hard tasks, cheapest first", check_engine_list
    )
    reserve: int = define_setting(
        10, "percentage of a subscription's usage window that tasks leave to you", in_range(0, 99)
    )
    tools: str = define_setting(
        "Bash Edit Write WebFetch WebSearch",
        "tools that Claude Code, ACP agents and model APIs may use without asking, besides reading",
    )
    shell: str = define_switch("no", "yes enables shell tasks: `peer do --method shell COMMAND`")
    labels: str = define_setting(
        "",
        "accept labelled squad tasks only if they have one of these labels; empty accepts all",
        check_labels,
    )
    announce: str = define_switch(
        "yes", "no keeps the first line and labels of your agent tasks from other peers"
    )
    trusted_squads: str = define_setting(
        "", "squads whose tasks may send messages and add tasks, like your own tasks"
    )
    sandbox: str = define_setting(
        "on",
        "off runs all tasks without a sandbox, including those from other peers",
        one_of("on", "off"),
    )
    read: str = define_setting(
        "", "extra paths that sandboxed tasks may read", check_absolute_paths
    )
    hosts: str = define_setting(
        "", "extra hosts that sandboxed tasks may connect to", check_host_names
    )
    env: str = define_setting(
        "", "extra variables that a task's commands may see", check_variable_names
    )
    secrets: str = define_setting(
        "",
        "extra variables that hold an engine's credentials",
        check_variable_names,
    )
    expose_login: str = define_setting(
        "",
        "engines that may run other peers' tasks although those tasks can read the engine's login",
        check_engine_list,
    )
    wrap: str = define_setting(
        "",
        "command that wraps every agent and command, such as your own sandbox",
        check_command,
    )
    awake: str = define_switch("yes", "no lets the machine sleep on idle while it has tasks")
    keep_days: int = define_setting(
        90, "days after which finished tasks and their files are deleted", in_range(1, 3650)
    )


@record(kw_only=True)
class ApiSettings:
    """The `[api]` settings for the built-in agent that calls a pay-per-token model API."""

    paid: str = define_switch("no", "yes allows tasks to use an API that charges per token")
    format: str = define_setting(
        "anthropic",
        "API format: anthropic, or openai (also for Ollama, vLLM and OpenRouter)",
        one_of("anthropic", "openai"),
    )
    url: str = define_setting("https://api.anthropic.com", "base URL of the model API", check_url)
    key: str = define_setting("", _KEY_DESCRIPTION)
    model: str = define_setting("claude-sonnet-5", "name of the model to call")
    price: str = define_setting("", _PRICE_DESCRIPTION, check_price)


@record(kw_only=True)
class ProviderSettings:
    """The `[providers.NAME]` settings for a further model API, which becomes the engine NAME."""

    url: str = define_setting("", "base URL of the model API", check_url)
    format: str = define_setting(
        "",
        "API format: anthropic or openai; empty means openai, except for Anthropic's own URL",
        lambda value: one_of("anthropic", "openai")(value or "openai"),
    )
    key: str = define_setting("", _KEY_DESCRIPTION)
    model: str = define_setting("", "name of the model to call; empty uses the server's only model")
    price: str = define_setting("", _PRICE_DESCRIPTION, check_price)


class _ProviderSection(Section[Mapping[str, ProviderSettings]]):
    """The section with a table for each model API besides `api`, named by the user."""

    has_subtables = True

    def find_definition(self, key: str) -> Any | None:
        provider, _, name = key.partition(".")
        is_free_name = is_custom_name(provider) and not _is_built_in(provider)
        return declared_defaults(ProviderSettings).get(name) if is_free_name else None

    def suggest_key(self, key: str) -> str:
        if _is_built_in(provider := key.partition(".")[0]):
            return f"{provider} is a built-in engine; choose another name, such as my-{provider}"
        keys = ", ".join(field_names(ProviderSettings))
        return f"use providers.NAME.KEY with a lower-case NAME and one of the keys {keys}"

    def build(self, values: Mapping[str, SettingValue]) -> Mapping[str, ProviderSettings]:
        tables: dict[str, dict[str, str]] = {}
        for name, value in values.items():
            provider, _, key = name.partition(".")
            tables.setdefault(provider, {})[key] = str(value)
        return {provider: ProviderSettings(**table) for provider, table in tables.items()}


def _is_built_in(engine: str) -> bool:
    return engine in ("api", *list_built_in_engines())


WORK = Section("work", WorkSettings, hosted_values={"worker": "no"})
MODEL_API = Section("api", ApiSettings)
PROVIDERS = _ProviderSection("providers", dict)
CUSTOM_ENGINES = CommandSection(
    "engines",
    "command that runs an agent; the prompt replaces {prompt} or is added as the last argument",
)
ACP_AGENTS = CommandSection(
    "acp", "command that starts an agent which speaks the Agent Client Protocol on stdin and stdout"
)

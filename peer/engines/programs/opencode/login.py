"""Find the model, provider and login that opencode would use, without running it.

The sources and their order are those of opencode 1.19.5. Only the user's own configuration is read,
never a repository's. The result describes one provider, so that a confined agent gets no other
provider's key.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path

from peer.engines.json_fields import Json, parse_object, read_object
from peer.engines.jsonc import JsonError, parse_json
from peer.engines.sandbox.environment import select_variables
from soma_protocol.errors import UsageError
from soma_protocol.records import record

_FALLBACK_PROVIDER = "opencode"  # Its free models need no login.
# The variables and endpoints that are built into opencode's libraries. They also stand in for its
# catalogue of providers, which it downloads on first use.
_BUILT_IN_PROVIDERS: Mapping[str, tuple[str, str]] = {
    "anthropic": ("ANTHROPIC_API_KEY", "https://api.anthropic.com"),
    "openai": ("OPENAI_API_KEY", "https://api.openai.com"),
    "google": (
        "GOOGLE_GENERATIVE_AI_API_KEY GEMINI_API_KEY GOOGLE_API_KEY",
        "https://generativelanguage.googleapis.com",
    ),
    "openrouter": ("OPENROUTER_API_KEY", "https://openrouter.ai"),
    "opencode": ("OPENCODE_API_KEY", "https://opencode.ai"),
    "deepseek": ("DEEPSEEK_API_KEY", "https://api.deepseek.com"),
    "groq": ("GROQ_API_KEY", "https://api.groq.com"),
    "mistral": ("MISTRAL_API_KEY", "https://api.mistral.ai"),
    "xai": ("XAI_API_KEY", "https://api.x.ai"),
    "cerebras": ("CEREBRAS_API_KEY", "https://api.cerebras.ai"),
    "cohere": ("COHERE_API_KEY", "https://api.cohere.com"),
    "deepinfra": ("DEEPINFRA_API_KEY", "https://api.deepinfra.com"),
    "perplexity": ("PERPLEXITY_API_KEY", "https://api.perplexity.ai"),
    "togetherai": ("TOGETHER_API_KEY", "https://api.together.xyz"),
    "vercel": ("AI_GATEWAY_API_KEY", "https://ai-gateway.vercel.sh"),
    "github-copilot": ("GITHUB_TOKEN", "https://api.githubcopilot.com"),
    "azure": (
        "AZURE_API_KEY AZURE_RESOURCE_NAME",
        "https://${AZURE_RESOURCE_NAME}.openai.azure.com",
    ),
    "amazon-bedrock": (
        "AWS_BEARER_TOKEN_BEDROCK AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY AWS_SESSION_TOKEN "
        "AWS_REGION",
        "https://bedrock-runtime.${AWS_REGION}.amazonaws.com",
    ),
}
_BASE_URL_VARIABLES = {"anthropic": "ANTHROPIC_BASE_URL", "openai": "OPENAI_BASE_URL"}
# These variables are usually set for other programs, so they do not select a provider.
_SHARED_VARIABLES = ("GITHUB_TOKEN", "GITLAB_TOKEN", "HF_TOKEN", "AWS_", "CLOUDFLARE_", "AZURE_")
_CHATGPT_ENDPOINT = "https://chatgpt.com"
# Any other option of a provider may hold a credential.
_PUBLIC_OPTIONS = {"baseURL", "timeout", "chunkTimeout", "includeUsage", "setCacheKey", "name"}
_REFERENCE = re.compile(r"\{(env|file):([^}]+)\}")
_URL_VARIABLE = re.compile(r"\$\{(\w+)\}")


@record(kw_only=True)
class OpencodeLogin:
    """The parts of the user's setup that opencode needs for one model.

    Attributes:
        provider: The provider's ID.
        model: `PROVIDER/MODEL`, or empty for the provider's default.
        settings: The provider's section of `opencode.json`, with its references resolved.
        account: The provider's entry in `auth.json`, if any.
        variables: The provider's environment variables.
        endpoints: The URLs of the provider. There are none if they are unknown.
    """

    provider: str
    model: str
    settings: Json
    account: Json
    variables: dict[str, str]
    endpoints: tuple[str, ...]

    @property
    def has_credential(self) -> bool:
        """Whether any part may be a secret. A local model typically has none."""
        options = read_object(self.settings, "options")
        models = read_object(self.settings, "models")
        return bool(
            self.account
            or self.variables.keys() - _BASE_URL_VARIABLES.values()
            or any(value for name, value in options.items() if name not in _PUBLIC_OPTIONS)
            or any(read_object(models, name).get("headers") for name in models)
            or any(read_object(models, name, "options").get("apiKey") for name in models)
            or any("@" in url or "?" in url for url in self.endpoints)
        )


def load_opencode_login(model: str) -> OpencodeLogin:
    """Return the login for a model.

    Args:
        model: `PROVIDER/MODEL`, a model of the default provider, or empty for the user's default.

    Raises:
        UsageError: A configuration file cannot be read.
    """
    config = _load_config()
    accounts = _load_accounts()
    catalogue = parse_object(_read_text(locate_catalogue()))
    default_model = _find_default_model(config, accounts, catalogue)
    provider = (model if "/" in model else default_model).partition("/")[0]
    provider = provider or next(_list_usable_providers(config, accounts, catalogue))
    if model and "/" not in model:
        model = f"{provider}/{model}"
    model = model or default_model
    settings = read_object(config, "provider", provider)
    account = read_object(accounts, provider)
    names = [*_list_variable_names(provider, config, catalogue), _BASE_URL_VARIABLES.get(provider)]
    variables = select_variables(os.environ, filter(None, names))
    variables = {name: value for name, value in variables.items() if value}
    endpoint = _find_endpoint(provider, model.partition("/")[2], settings, catalogue)
    endpoints = [endpoint] if endpoint else []
    if provider == "openai" and account.get("type") == "oauth":
        endpoints.append(_CHATGPT_ENDPOINT)
    return OpencodeLogin(
        provider=provider,
        model=model,
        settings=settings,
        account=account,
        variables=variables,
        endpoints=tuple(endpoints),
    )


def locate_catalogue() -> Path:
    """Return the path of opencode's downloaded list of providers and models."""
    default = _locate_directory("XDG_CACHE_HOME", ".cache") / "models.json"
    return Path(os.environ.get("OPENCODE_MODELS_PATH") or default)


def _locate_directory(variable: str, default: str) -> Path:
    return Path(os.environ.get(variable) or os.path.expanduser(f"~/{default}"), "opencode")


def _load_config() -> Json:
    """Merge the user's configuration files. Later ones take precedence."""
    names = ("opencode.json", "opencode.jsonc")
    directory = _locate_directory("XDG_CONFIG_HOME", ".config")
    paths = [directory / name for name in ("config.json", *names)]
    if path := os.environ.get("OPENCODE_CONFIG"):
        paths.append(Path(path))
    for extra in filter(None, ["~/.opencode", os.environ.get("OPENCODE_CONFIG_DIR")]):
        paths += [Path(os.path.expanduser(extra), name) for name in names]
    config: Json = {}
    for source in paths:
        config = merge_objects(
            config, _parse_config(_read_text(source), str(source), source.parent)
        )
    variable = "OPENCODE_CONFIG_CONTENT"
    return merge_objects(config, _parse_config(os.environ.get(variable, ""), variable, directory))


def _read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8-sig", errors="replace")
    except FileNotFoundError, NotADirectoryError:
        return ""
    except OSError as error:
        raise UsageError(f"cannot read {path} ({error.strerror}); check its permissions") from error


def _parse_config(text: str, source: str, directory: Path) -> Json:
    """Parse a configuration after resolving its `{env:NAME}` and `{file:PATH}` references."""

    def resolve(match: re.Match[str]) -> str:
        if match[1] == "env":
            value = os.environ.get(match[2], "")
        else:
            value = _read_text(directory / os.path.expanduser(match[2])).strip()
        return json.dumps(value)[1:-1]

    try:
        return parse_json(_REFERENCE.sub(resolve, text))
    except JsonError as error:
        raise UsageError(f"cannot use {source}: {error}; correct it") from error


def _load_accounts() -> Json:
    path = _locate_directory("XDG_DATA_HOME", ".local/share") / "auth.json"
    return parse_object(os.environ.get("OPENCODE_AUTH_CONTENT") or _read_text(path))


def _find_default_model(config: Json, accounts: Json, catalogue: Json) -> str:
    """Return the configured model, else the one that was last selected, else an empty string."""
    agent = read_object(config, "agent", str(config.get("default_agent") or "build"))
    if model := agent.get("model") or config.get("model"):
        return str(model)
    path = _locate_directory("XDG_STATE_HOME", ".local/state") / "model.json"
    recent = parse_object(_read_text(path)).get("recent")
    usable = {
        *_list_usable_providers(config, accounts, catalogue),
        *(name for name in catalogue if _has_any_variable(name, config, catalogue)),
    }
    for entry in recent if isinstance(recent, list) else ():
        if isinstance(entry, dict) and str(entry.get("providerID")) in usable:
            return f"{entry['providerID']}/{entry.get('modelID')}"
    return ""


def _list_usable_providers(config: Json, accounts: Json, catalogue: Json) -> Iterator[str]:
    """Yield the enabled providers that have settings or a login, most deliberate choice first."""
    keyed = [
        provider
        for provider in (*_BUILT_IN_PROVIDERS, *catalogue)
        if _has_any_variable(provider, config, catalogue, ignored=_SHARED_VARIABLES)
    ]
    enabled = config.get("enabled_providers")
    for provider in (*read_object(config, "provider"), *accounts, *keyed):
        is_disabled = provider in (config.get("disabled_providers") or ())
        if not is_disabled and (not enabled or provider in enabled):
            yield provider
    yield str(enabled[0]) if enabled else _FALLBACK_PROVIDER


def _has_any_variable(
    provider: str, config: Json, catalogue: Json, ignored: tuple[str, ...] = ()
) -> bool:
    names = _list_variable_names(provider, config, catalogue)
    return any(os.environ.get(name) for name in names if not name.startswith(ignored))


def _list_variable_names(provider: str, config: Json, catalogue: Json) -> list[str]:
    configured = read_object(config, "provider", provider).get("env") or ()
    listed = read_object(catalogue, provider).get("env") or ()
    built_in = _BUILT_IN_PROVIDERS.get(provider, ("", ""))[0].split()
    return [str(name) for name in (*configured, *listed, *built_in)]


def _find_endpoint(provider: str, model: str, settings: Json, catalogue: Json) -> str:
    """Return a provider's base URL, or an empty string if it is unknown."""
    candidates = (
        read_object(settings, "options").get("baseURL"),
        read_object(settings, "models", model, "provider").get("api"),
        settings.get("api"),
        read_object(catalogue, provider, "models", model, "provider").get("api"),
        read_object(catalogue, provider).get("api"),
        os.environ.get(_BASE_URL_VARIABLES.get(provider, "")),
        _BUILT_IN_PROVIDERS.get(provider, ("", ""))[1],
    )
    url = str(next(filter(None, candidates), ""))
    if not all(map(os.environ.get, _URL_VARIABLE.findall(url))):
        return ""
    return _URL_VARIABLE.sub(lambda match: os.environ[match[1]], url)


def merge_objects(base: Json, override: Json) -> Json:
    """Merge two configurations recursively, as opencode does."""
    merged = dict(base)
    for key, value in override.items():
        merged[key] = (
            merge_objects(read_object(base, key), value) if isinstance(value, dict) else value
        )
    return merged


def has_credential(model: str) -> bool:
    """Return whether the login for a model includes a credential, or cannot be determined."""
    try:
        return load_opencode_login(model).has_credential
    except UsageError:
        return True

"""Find the login that Gemini CLI would use, and the parts of it that a confined run needs.

The sources and their order are those of Gemini CLI 0.72. Google's refresh tokens are not rotated,
so renewing a copy leaves the user's own login valid.
"""

from __future__ import annotations

import getpass
import hashlib
import json
import os
import re
import socket
from contextlib import suppress
from pathlib import Path
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from peer.engines.json_fields import get_text
from peer.engines.jsonc import JsonError, parse_json
from peer.home.processes.subprocesses import run_command
from peer.platform.system import build_keychain_query
from soma_protocol.errors import UsageError
from soma_protocol.records import record

OAUTH_FILE = "oauth_creds.json"
CLOUD_CREDENTIALS_FILE = "cloud_credentials.json"
_API_KEY = "gemini-api-key"
_OAUTH = "oauth-personal"
_VERTEX = "vertex-ai"
_COMMON_VARIABLES = (
    "GEMINI_CLI_CUSTOM_HEADERS",
    "GEMINI_API_KEY_AUTH_MECHANISM",
    "GOOGLE_GENAI_API_VERSION",
)
_PROJECT_VARIABLES = (
    "GOOGLE_CLOUD_PROJECT",
    "GOOGLE_CLOUD_PROJECT_ID",
    "GOOGLE_CLOUD_QUOTA_PROJECT",
)
_VARIABLES_BY_METHOD = {
    _API_KEY: ("GEMINI_API_KEY", "GOOGLE_GEMINI_BASE_URL"),
    _OAUTH: (
        *_PROJECT_VARIABLES,
        "CODE_ASSIST_ENDPOINT",
        "GOOGLE_GENAI_USE_GCA",
        "GOOGLE_CLOUD_ACCESS_TOKEN",
    ),
    _VERTEX: (
        *_PROJECT_VARIABLES,
        "GOOGLE_API_KEY",
        "GOOGLE_CLOUD_LOCATION",
        "GOOGLE_VERTEX_BASE_URL",
    ),
}
_TOKEN_ENDPOINT = "https://oauth2.googleapis.com"
_SERVICE_ACCOUNT_ENDPOINT = "https://www.googleapis.com"
_KEYCHAIN_SERVICE = "gemini-cli-api-key"
_KEYCHAIN_ACCOUNT = "default-api-key"
_KEYCHAIN_TIMEOUT_S = 20  # A locked keychain waits for the user.
_ASSIGNMENT = re.compile(
    r"""^[ \t]*(?:export[ \t]+)?(\w+)[ \t]*=[ \t]*(?:"([^"]*)"|'([^']*)'|([^#\r\n]*))""",
    re.MULTILINE,
)


@record(kw_only=True)
class GeminiLogin:
    """The parts of the user's setup that Gemini CLI needs in order to reach its model.

    Attributes:
        method: The value of the setting `security.auth.selectedType`.
        model: The user's default model, or empty.
        variables: The method's environment variables.
        files: The method's credential files, by their name in a private `.gemini` directory.
        endpoints: The URLs of the model and of the service that renews the login.
    """

    method: str
    model: str
    variables: dict[str, str]
    files: dict[str, bytes]
    endpoints: tuple[str, ...]


def locate_gemini_directory() -> Path:
    """Return the user's own `.gemini` directory."""
    return Path(os.environ.get("GEMINI_CLI_HOME") or os.path.expanduser("~"), ".gemini")


def load_gemini_login(*, reads_keychain: bool = True) -> GeminiLogin:
    """Return the user's login. If there is none, Gemini CLI reports that when it is given this.

    Args:
        reads_keychain: Whether to look for a stored API key, which may prompt the user.

    Raises:
        UsageError: The user's settings cannot be parsed.
        OSError: A file cannot be read.
    """
    directory = locate_gemini_directory()
    settings = _load_settings(directory / "settings.json")
    environment = _load_env_file(directory) | dict(os.environ)
    oauth_credentials = _read_file(directory / OAUTH_FILE)
    method = get_text(settings, "security", "auth", "selectedType")
    method = method or _infer_method(environment, has_oauth=bool(oauth_credentials))
    files = {}
    if method == _OAUTH and oauth_credentials:
        files[OAUTH_FILE] = oauth_credentials
    elif method == _OAUTH and (path := environment.get("GOOGLE_APPLICATION_CREDENTIALS")):
        files[CLOUD_CREDENTIALS_FILE] = _read_file(Path(path))
    elif method == _VERTEX and not environment.get("GOOGLE_API_KEY"):
        files[CLOUD_CREDENTIALS_FILE] = _read_file(_locate_cloud_credentials(environment))
    elif method == _OAUTH and not environment.get("GOOGLE_CLOUD_ACCESS_TOKEN"):
        # Gemini CLI would wait for a new login. A key is not a substitute, because it is billed.
        return GeminiLogin(method=_API_KEY, model="", variables={}, files={}, endpoints=())
    if method not in _VARIABLES_BY_METHOD:
        method = _API_KEY
    names = (*_COMMON_VARIABLES, *_VARIABLES_BY_METHOD[method])
    variables = {name: environment[name] for name in names if environment.get(name)}
    if method == _API_KEY and "GEMINI_API_KEY" not in variables and reads_keychain:
        if key := _read_stored_key(directory):
            variables["GEMINI_API_KEY"] = key
        elif "GOOGLE_GEMINI_BASE_URL" in variables:
            method = ""  # Gemini CLI then treats the URL as a gateway that needs no key.
    return GeminiLogin(
        method=method,
        model=environment.get("GEMINI_MODEL") or get_text(settings, "model", "name"),
        variables=variables,
        files={name: content for name, content in files.items() if content},
        endpoints=_list_endpoints(method, variables, files.get(CLOUD_CREDENTIALS_FILE, b"")),
    )


def _infer_method(environment: dict[str, str], *, has_oauth: bool) -> str:
    if environment.get("GOOGLE_GENAI_USE_GCA") == "true":
        return _OAUTH
    if environment.get("GOOGLE_GENAI_USE_VERTEXAI") == "true":
        return _VERTEX
    return _OAUTH if has_oauth and not environment.get("GOOGLE_GEMINI_BASE_URL") else _API_KEY


def _list_endpoints(
    method: str, variables: dict[str, str], cloud_credentials: bytes
) -> tuple[str, ...]:
    renewal = [_TOKEN_ENDPOINT]
    if b'"service_account"' in cloud_credentials:
        renewal.append(_SERVICE_ACCOUNT_ENDPOINT)
    if method == _OAUTH:
        default = "https://cloudcode-pa.googleapis.com"
        return (variables.get("CODE_ASSIST_ENDPOINT", default), *renewal)
    if method != _VERTEX:
        default = "https://generativelanguage.googleapis.com"
        return (variables.get("GOOGLE_GEMINI_BASE_URL", default),)
    location = variables.get("GOOGLE_CLOUD_LOCATION", "global")
    urls = ["https://aiplatform.googleapis.com"]
    if base_url := variables.get("GOOGLE_VERTEX_BASE_URL"):
        urls = [base_url]
    elif location in ("us", "eu"):
        urls.append(f"https://aiplatform.{location}.rep.googleapis.com")
    elif location != "global":
        urls.append(f"https://{location}-aiplatform.googleapis.com")
    return (*urls, *(renewal if cloud_credentials else ()))


def _locate_cloud_credentials(environment: dict[str, str]) -> Path:
    if path := environment.get("GOOGLE_APPLICATION_CREDENTIALS"):
        return Path(path)
    directory = environment.get("CLOUDSDK_CONFIG") or os.path.expanduser("~/.config/gcloud")
    return Path(directory, "application_default_credentials.json")


def _read_file(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError, IsADirectoryError, NotADirectoryError:
        return b""  # `~/.env` is often a Python environment.


def _load_settings(path: Path) -> dict[str, Any]:
    try:
        return parse_json(_read_file(path).decode("utf-8-sig", errors="replace"))
    except JsonError as error:
        raise UsageError(f"cannot use {path}: {error}; correct it") from error


def _load_env_file(directory: Path) -> dict[str, str]:
    """Return the variables in `~/.gemini/.env`, or else in `~/.env`."""
    content = _read_file(directory / ".env") or _read_file(directory.parent / ".env")
    assignments = _ASSIGNMENT.findall(content.decode("utf-8-sig", errors="replace"))
    return {name: "".join(spellings).strip() for name, *spellings in assignments}


def _read_stored_key(directory: Path) -> str:
    """Return the API key that the user typed into Gemini CLI, or an empty string.

    Only this entry is taken from the store, which also has the tokens of the user's MCP servers.
    """
    for read_entry in (_read_file_keychain, _read_system_keychain):
        with suppress(InvalidTag, KeyError, OSError, TypeError, ValueError):
            return str(json.loads(read_entry(directory))["token"]["accessToken"])
    return ""


def _read_file_keychain(directory: Path) -> str:
    """Decrypt the entry in the file that Gemini CLI uses if the system has no keychain."""
    content = (directory / "gemini-credentials.json").read_text(encoding="ascii")
    nonce, tag, ciphertext = map(bytes.fromhex, content.split(":"))
    salt = f"{socket.gethostname()}-{getpass.getuser()}-gemini-cli".encode()
    key = hashlib.scrypt(b"gemini-cli-oauth", salt=salt, n=16384, r=8, p=1, dklen=32)
    entries = json.loads(AESGCM(key).decrypt(nonce, ciphertext + tag, None))
    return str(entries[_KEYCHAIN_SERVICE][_KEYCHAIN_ACCOUNT])


def _read_system_keychain(directory: Path) -> str:
    query = build_keychain_query(_KEYCHAIN_SERVICE, _KEYCHAIN_ACCOUNT)
    return run_command(query, _KEYCHAIN_TIMEOUT_S, str(directory), os.environ).output

"""The places that hold credentials, which a sandbox hides and no hint may suggest exposing."""

from __future__ import annotations

import re

# Relative to the user's home.
CREDENTIAL_PATHS = (
    ".ssh",
    ".gnupg",
    ".aws",
    ".netrc",
    ".git-credentials",
    ".git-credential-cache",
    ".cache/git/credential",
    ".config/git/credentials",
    ".config/gh",
    ".config/glab-cli",
    ".pgpass",
    ".pg_service.conf",
    ".postgresql",
    ".cache/huggingface/token",
    ".cache/huggingface/stored_tokens",
    ".config/gcloud",
    ".npmrc",
    ".pypirc",
    ".cargo/credentials",
    ".cargo/credentials.toml",
    ".gem/credentials",
    ".local/share/gem/credentials",
    ".local/share/uv/credentials",
    ".local/share/keyrings",
    ".m2/settings.xml",
    ".gradle/gradle.properties",
    ".bundle/config",
    ".config/pypoetry/auth.toml",
    "Library/Application Support/pypoetry/auth.toml",
)
# These are readable only if the worker runs as root or belongs to a privileged group.
SYSTEM_SECRETS = ("/etc/shadow*", "/etc/gshadow*", "/etc/ssh/*_key", "/etc/ssl/private")
# Programs keep their logins in dot files and in ~/Library, under names that cannot all be listed.
_PRIVATE_PATH = re.compile(
    r"""/\.(?!local/(?:bin|lib|opt)/)
    |^/(?:private/)?(?:etc|run|var/run|proc|sys|dev)(?:/|$)
    |^/(?:(?:home|Users)/)?[^/]*$
    |^/Users/[^/]+/Library(?:/|$)
    |secret|credential|passw|token(?!iz)|wallet|vault|keyring|keychain|kubeconfig|/id_
    |[/._-](?:keys?|auth|pem|p12|pfx|jks|kdbx|gpg|env|sock|socket|tfstate)(?![a-z])""",
    re.VERBOSE | re.IGNORECASE,
)


def may_hold_credentials(path: str) -> bool:
    """Return whether the spelling of a normalised absolute path suggests private content."""
    return bool(_PRIVATE_PATH.search(path))

"""Classify the environment variables that decide as which user an agent program logs in."""

from __future__ import annotations

import os
import re
from typing import Literal

from peer.engines.catalog import list_programs
from peer.engines.sandbox.account_paths import list_path_variables
from peer.engines.sandbox.environment import select_variables
from peer.engines.settings import WORK
from peer.home.local_peer import LocalPeer

# A `path` is a part of the account that names a file.
VariableKind = Literal["general", "account", "path", "secret"]

_KINDS: dict[str, VariableKind] = {
    **{name: "path" for name, _ in list_path_variables()},
    **{name: "general" for program in list_programs() for name in program.general_variables},
}
_ACCOUNT_PATTERNS = [pattern for program in list_programs() for pattern in program.account_patterns]
_SECRET_PATTERNS = [pattern for program in list_programs() for pattern in program.secret_patterns]
# The variables of model providers are listed here, because several programs read them.
_ACCOUNT_NAME = re.compile(
    rf"""{"|".join(_ACCOUNT_PATTERNS)}
    |ANTHROPIC_(\w+_)?(BASE_URL|MODEL|PROJECT_ID|RESOURCE|AWS_REGION)
    |OPENAI_(BASE_URL|ORGANIZATION|ORG_ID|PROJECT|PROJECT_ID)
    |AWS_(PROFILE|DEFAULT_PROFILE|REGION|DEFAULT_REGION|ROLE_ARN|ENDPOINT_URL\w*)
    |GOOGLE_(CLOUD_(PROJECT|PROJECT_ID|QUOTA_PROJECT|LOCATION)|\w+_BASE_URL)
    |GOOGLE_GENAI_(USE_[A-Z]+|API_VERSION)
    |GCLOUD_PROJECT|CLOUD_ML_REGION|VERTEX_REGION_\w+
    |AZURE_(RESOURCE_NAME|TENANT_ID|CLIENT_ID)""",
    re.VERBOSE,
)
_SECRET_NAME = re.compile(
    rf"""{"|".join(_SECRET_PATTERNS)}
    |\w+_API_KEY|\w+_CUSTOM_HEADERS|ANTHROPIC_AUTH_TOKEN|GOOGLE_CLOUD_ACCESS_TOKEN
    |AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|BEARER_TOKEN_BEDROCK)
    |AZURE_CLIENT_SECRET""",
    re.VERBOSE,
)


def classify_variables(peer: LocalPeer | None) -> dict[str, VariableKind]:
    """Return the kind of each of this process's variables that matters to an engine."""
    declared = select_variables(os.environ, peer.settings[WORK].secrets.split() if peer else ())
    kinds: dict[str, VariableKind] = {}
    for name in filter(os.environ.get, os.environ):
        if name in _KINDS:
            kinds[name] = _KINDS[name]
        elif _ACCOUNT_NAME.fullmatch(name):
            kinds[name] = "account"
        elif name in declared or _SECRET_NAME.fullmatch(name):
            kinds[name] = "secret"
    return kinds

"""Name the groups of environment variables that programs share, and change variables."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

# Each of these names a file or directory of certificates.
CERTIFICATE_VARIABLES = (
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "PIP_CERT",
    "NODE_EXTRA_CA_CERTS",
    "GIT_SSL_CAINFO",
    "CARGO_HTTP_CAINFO",
)
# Each of these names the installation directory of a toolchain.
TOOLCHAIN_VARIABLES = ("PYENV_ROOT", "NVM_DIR", "RUSTUP_HOME", "GOROOT", "JAVA_HOME", "ASDF_DIR")
PROXY_VARIABLES = (
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
)


@contextmanager
def override_environment(changes: Mapping[str, str | None]) -> Iterator[None]:
    """Set variables of this process, or unset those whose value is None, until the block ends."""
    previous = {name: os.environ.get(name) for name in changes}
    set_variables(changes)
    try:
        yield
    finally:
        set_variables(previous)


def set_variables(values: Mapping[str, str | None]) -> None:
    """Set variables of this process, or unset those whose value is None."""
    for name, value in values.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value


def omit_proxy_variables(environment: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of an environment without `PROXY_VARIABLES`."""
    return {name: value for name, value in environment.items() if name not in PROXY_VARIABLES}

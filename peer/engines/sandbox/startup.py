"""Build the shell statements that make tools work with a sandbox's private HOME and proxy.

They run inside the sandbox before its first command, for three reasons: the proxy's address is
known only there, HOME may contain an agent's links, and a variable that names a writable directory
must not reach an agent program, which runs outside. Files that a command has written are kept.
"""

from __future__ import annotations

import os
import posixpath
from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePath

from peer.engines.sandbox.mirrors import Mirrors
from peer.engines.sandbox.paths import has_prefix
from peer.engines.sandbox.registries import CACHE_DIRECTORIES
from peer.platform.shell import join_posix, quote_posix

# A saved environment moves between checkouts, so its name must not depend on their paths. Java
# takes its home from the password file, and RubyGems installs into a system directory.
_DIRECTORIES = r"""
export POETRY_VIRTUALENVS_IN_PROJECT=true PIPENV_VENV_IN_PROJECT=1 MISE_TRUSTED_CONFIG_PATHS=/
export GEM_HOME="$HOME/.gem/private"
export PATH="$PATH:$HOME/.local/bin:$HOME/.cargo/bin:$HOME/go/bin:$GEM_HOME/bin"
export JAVA_TOOL_OPTIONS="${JAVA_TOOL_OPTIONS:-} -Duser.home=\"$HOME\" -Djava.io.tmpdir=\"$TMPDIR\""
"""
# Java, Maven, Gradle and Yarn ignore the usual variables. Java prints JAVA_TOOL_OPTIONS, so the
# proxy's password stays out of it. After a dot, srt's user name has only a label for the command.
_PROXY = r"""
peer_maven_proxies=
if [ -n "${HTTP_PROXY:-}" ]; then
  export YARN_HTTP_PROXY="$HTTP_PROXY" YARN_HTTPS_PROXY="$HTTP_PROXY"
  peer_url=${HTTP_PROXY#*://}; peer_url=${peer_url%/}
  peer_host=${peer_url##*@}; peer_port=${peer_host##*:}; peer_host=${peer_host%:*}
  for peer_scheme in http https; do
    peer_option=" -D$peer_scheme.proxy"
    JAVA_TOOL_OPTIONS="$JAVA_TOOL_OPTIONS${peer_option}Host=$peer_host${peer_option}Port=$peer_port"
    peer_login=
    case $peer_url in *@*)
      peer_user=${peer_url%%[.:]*}; peer_login=${peer_url%@*}
      export SANDBOX_PROXY_PASSWORD="${peer_login#*:}"
      export GRADLE_OPTS="${GRADLE_OPTS:-}${peer_option}User=$peer_user"
      GRADLE_OPTS="$GRADLE_OPTS${peer_option}Password=$SANDBOX_PROXY_PASSWORD"
      peer_login="<username>$peer_user</username><password>\${env.SANDBOX_PROXY_PASSWORD}</password>"
    esac
    peer_maven_proxies="$peer_maven_proxies<proxy><id>$peer_scheme</id>$peer_login
      <protocol>$peer_scheme</protocol><host>$peer_host</host><port>$peer_port</port>
      <nonProxyHosts>$peer_direct_hosts</nonProxyHosts></proxy>"
  done
fi
"""
# The proxy's port can differ between runs, and Maven takes no variable for it.
_MAVEN_SETTINGS = r"""
marker='<!-- Replaced whenever the sandbox starts. -->'
first_line=$marker
[ ! -f .m2/settings.xml ] || read -r first_line <.m2/settings.xml
[ "$first_line" != "$marker" ] || [ -p .m2/settings.xml ] ||
  printf '%s\n<settings><proxies>%s</proxies><mirrors>%s</mirrors></settings>\n' \
    "$marker" "$peer_maven_proxies" "$mirrors" >.m2/settings.xml
"""


def build_startup_script(
    variables: Mapping[str, str],
    files: Mapping[str, str],
    linked_paths: Sequence[str],
    mirrors: Mirrors,
    direct_hosts: Sequence[str],
) -> str:
    """Return statements for sh, bash or zsh, which expect HOME and TMPDIR to be the sandbox's.

    Args:
        variables: Variables to export.
        files: The content of files, by path relative to HOME. Empty ones are skipped.
        linked_paths: Readable paths. Those in the user's home also appear in the private one.
        mirrors: The user's mirrors.
        direct_hosts: The hosts that are reached without the proxy.
    """
    files = {name: text for name, text in {**files, **mirrors.files}.items() if text}
    parents = sorted({".m2", *filter(None, map(posixpath.dirname, files))})
    statements = [
        *(f"export {name}={quote_posix(value)}" for name, value in variables.items()),
        f"peer_direct_hosts={quote_posix('|'.join(direct_hosts))}",
        _DIRECTORIES,
        _PROXY,
        '(cd "$HOME" || exit',
        *_link_into_home(linked_paths),
        f"mkdir -p {join_posix(parents)}",
        *(
            f"[ -e {quote_posix(name)} ] || printf %s {quote_posix(text)} >{quote_posix(name)}"
            for name, text in files.items()
        ),
        f"mirrors={quote_posix(mirrors.maven)}",
        _MAVEN_SETTINGS,
        ") </dev/null >/dev/null 2>&1 || :\n",
    ]
    return "\n".join(statements)


def build_link_script(readable: Sequence[str]) -> str:
    """Return statements that restore the hidden links on the way to readable paths.

    Version managers select a version with a link such as `current`. On Linux, srt mounts only the
    resolved paths, in an otherwise empty directory of the sandbox's own. It also omits a readable
    link whose target contains a hidden path.
    """
    parents = {str(parent) for path in readable for parent in PurePath(path).parents}
    return "".join(
        f"{_build_link(os.path.realpath(path), path)} 2>/dev/null || :\n"
        for path in sorted(filter(os.path.islink, {*parents, *readable}))
    )


def _build_link(target: str, path: str) -> str:
    link, parent = quote_posix(path), quote_posix(posixpath.dirname(path))
    return f"[ -e {link} ] || {{ mkdir -p {parent} && ln -s {quote_posix(target)} {link}; }}"


def _link_into_home(paths: Sequence[str]) -> Iterator[str]:
    home = os.path.join(os.path.expanduser("~"), "")
    for path in sorted(set(map(os.path.normpath, paths))):
        name = path.removeprefix(home)
        # A link leads to a read-only directory, which cannot serve as a cache.
        if name != path and not any(has_prefix(cache, [name]) for cache in CACHE_DIRECTORIES):
            yield _build_link(path, f"./{name}")

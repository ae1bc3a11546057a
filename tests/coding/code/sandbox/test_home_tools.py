"""Programs that are installed in the user's home run in the sandbox, and expose nothing else."""

from __future__ import annotations

import os
import sys
import venv
from pathlib import Path

import pytest

from peer.engines.sandbox.indexes import configured_indexes
from peer.home.config.settings import build_settings
from tests.support.tasks.checks import CheckedRepository

pytestmark = pytest.mark.integration

_SITE = f"lib/python{sys.version_info.major}.{sys.version_info.minor}/site-packages"
_PRINT_LIBRARY = '#!/bin/sh\ncat "$(dirname "$(readlink -f "$0")")/../lib/name"\n'


def write_files(directory: Path, files: dict[str, str]) -> None:
    """Create files and scripts, and a link for each text that starts with an arrow."""
    for name, text in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("-> "):
            path.symlink_to(text.removeprefix("-> "))
        else:
            path.write_text(text)
            path.chmod(0o755 if text.startswith("#!") else 0o644)


def test_installed_programs_run_while_logins_and_projects_stay_hidden(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SANDBOX-11."""
    home = project.path.parent
    isolated = ".local/share/pipx/venvs/tool"
    venv.create(home / isolated, symlinks=True)
    installed = {
        f"{isolated}/{_SITE}/tool.py": "print('isolated')",
        ".local/bin/isolated": f"#!{home / isolated}/bin/python\nimport tool",
        f".local/{_SITE}/tool.py": "print('user-site')",
        ".local/bin/user-site": f"#!{os.path.realpath(sys.executable)}\nimport tool",
        "apps/tool-1/bin/tool": _PRINT_LIBRARY,
        "apps/tool-1/lib/name": "linked\n",
        "apps/current": "-> tool-1",
        ".local/bin/linked": "-> ../../apps/current/bin/tool",
        "apps/tool-1/node_modules/tool/run": "#!/bin/sh\necho chained",
        "apps/tool-1/node_modules/.bin/tool": "-> ../tool/run",
        ".local/bin/chained": "-> ../../apps/current/node_modules/.bin/tool",
        ".tool/bin/tool": _PRINT_LIBRARY,
        ".tool/lib/name": "wrapped\n",
        ".local/bin/wrapped": '#!/bin/sh\nexec "$HOME/.tool/bin/tool"',
        ".manager/shims/shimmed": f"#!/bin/sh\ncat {home}/.manager/versions/1/name",
        ".manager/versions/1/name": "shimmed\n",
        ".sdk/1/bin/selected": _PRINT_LIBRARY,
        ".sdk/1/lib/name": "selected\n",
        ".sdk/current": "-> 1",
        "other/bin/own-script": "#!/bin/sh\necho own-script",
        ".local/bin/own-script": "-> ../../other/bin/own-script",
    }
    private = (
        ".local/share/app/login",
        ".tool/login",
        ".manager/login",
        "apps/tool-1/conf/settings.xml",
        "other/.git/config",
        "other/lib/source",
        "listed/.git/config",
        "listed/.env",
    )
    write_files(home, installed | dict.fromkeys((*private, "listed/bin/file"), "exposed\n"))
    for directory in (".manager/shims", ".sdk/current/bin", "listed/bin"):
        monkeypatch.setenv("PATH", str(home / directory), prepend=os.pathsep)
    programs = [
        "isolated",
        "user-site",
        "linked",
        "wrapped",
        "shimmed",
        "selected",
        "own-script",
        "chained",
    ]
    search = f"cd {home} && ! grep -s exposed {' '.join(private)}"
    project.submit(check="; ".join([*programs, search]))
    assert project.check().output.splitlines() == programs


def test_settings_and_projects_among_the_toolchains_stay_hidden(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SANDBOX-11."""
    home = project.path.parent
    for name in ("NVM_DIR", "PYENV_ROOT", "RBENV_ROOT", "ASDF_DATA_DIR", "VOLTA_HOME"):
        monkeypatch.delenv(name, raising=False)
    node, maven = ".nvm/versions/node/v22", ".sdkman/candidates/maven/3"
    venv.create(home / "flat", symlinks=True)
    installed = {
        f"{node}/bin/managed": _PRINT_LIBRARY,
        f"{node}/lib/name": "managed\n",
        f"{maven}/bin/build": f"#!/bin/sh\ncd {home / maven}/conf; test -e *.xml || cat logging/*",
        f"{maven}/conf/logging/name": "build\n",
        "client/bin/in-bin": "#!/bin/sh\necho in-bin",
        "top/at-top": "#!/bin/sh\necho at-top",
        "flat/bin/in-venv": f"#!{home}/flat/bin/python\nimport tool",
        f"flat/{_SITE}/tool.py": "print('in-venv')",
        "linked/lib": "-> ../client/lib",
        "jdk": "-> jdk-21",
        "jdk-21/lib/jvm.cfg": "sdk\n",
        "bin/sdk": '#!/bin/sh\ncat "$JAVA_HOME/lib/jvm.cfg"',
    }
    private = (
        *(f"{node}/etc/npmrc", ".nvm/.git/config", ".nvm/.cache/log", ".rbenv/vars"),
        *(".pyenv/versions/3/pip.conf", ".pyenv/versions/3/envs/a/bin/postactivate"),
        *(".asdf/installs/ruby/3/etc/gemrc", ".volta/tools/image/node/22/etc/npmrc"),
        *("client/.git", "client/lib/source", "client/bin/data", "client/node_modules/.cache/a"),
        *("top/.hg/hgrc", "top/source", "plain/Gemfile", "plain/lib/source", "bin/.env"),
        *("flat/.git", "flat/lib/source", "lib/project/.git", "lib/project/source"),
        *(".local/share/pnpm/store/v3/files/a", "jdk-21/conf/management/jmxremote.password"),
    )
    logins = {
        f"{maven}/conf/settings.xml": "<password>qx7leaked</password>",
        f"{node}/lib/node_modules/npm/npmrc": "//example.org/:_authToken=qx7leaked",
    }
    write_files(home, installed | logins | dict.fromkeys(private, "qx7leaked\n"))
    entries = [f"{prefix}/bin" for prefix in (node, maven, "client", "plain", "flat", "linked")]
    for entry in (*entries, "top", "client/node_modules/.bin", ".local/share/pnpm"):
        (home / entry).mkdir(exist_ok=True)
        monkeypatch.setenv("PATH", str(home / entry), prepend=os.pathsep)
    monkeypatch.setenv("JAVA_HOME", str(home / "jdk"))
    programs = ["managed", "build", "in-bin", "at-top", "in-venv", "sdk"]
    project.submit(check="; ".join([*programs, f"! grep -Rlsw 'qx7leake[d]' {home}"]))
    assert project.check().output.splitlines() == programs


@pytest.mark.parametrize("is_allowed", [False, True])
def test_system_directory_hides_logins_and_projects_unless_the_user_names_them(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch, is_allowed: bool
) -> None:
    """SANDBOX-11."""
    system = project.path.parent.parent / "opt"
    files = {
        "bin/linked": "-> ../client/.venv/bin/tool",
        "client/.git/config": "",
        "client/.venv/pyvenv.cfg": "",
        "client/.venv/bin/tool": _PRINT_LIBRARY,
        "client/.venv/lib/name": "linked\n",
        "client/source": "source\n",
        "etc/npmrc": "fund=false\n",
        "etc/pip.conf": "https://user:login@example.org\n",
    }
    write_files(system, files)
    monkeypatch.setattr("peer.engines.sandbox.toolchains._LINUX_DIRECTORIES", [str(system)])
    monkeypatch.setattr("peer.engines.sandbox.projects._SHARED_DIRECTORIES", [str(system)])
    monkeypatch.setattr("peer.engines.sandbox.exclusions._SYSTEM_ROOTS", [str(system)])
    monkeypatch.setenv("PATH", str(system / "bin"), prepend=os.pathsep)
    expected = "linked\nfund=false\n"
    if is_allowed:
        allowed = f"{system}/client {system}/etc/pip.conf"
        project.peer.settings = build_settings({"work.read": allowed})
        expected += files["etc/pip.conf"] + files["client/source"]
    project.submit(check=f"linked; cd {system}; cat etc/* client/source 2>&-; true")
    assert project.check().output.split() == expected.split()


def test_registry_in_hidden_global_settings_is_passed_on_without_its_login(tmp_path: Path) -> None:
    write_files(tmp_path, {"bin/node": "#!", "etc/npmrc": "registry=https://a:b@example.org/"})
    variables = configured_indexes({"HOME": str(tmp_path), "PATH": str(tmp_path / "bin")})
    assert variables["NPM_CONFIG_REGISTRY"] == "https://example.org/"


@pytest.mark.parametrize("sandbox", ["", "off"])
def test_check_runs_the_result_despite_an_editable_install_of_the_clone(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch, sandbox: str
) -> None:
    """SANDBOX-12."""
    clone = project.path
    project.peer.settings = build_settings({"work.sandbox": sandbox} if sandbox else {})
    venv.create(clone / ".venv", symlinks=True)
    sources = {
        "src/listed.py": "print('clone')",
        "lib/mapped/__init__.py": "print('clone')",
        "bin/own-script": "#!/bin/sh\necho clone",
    }
    installed = {
        ".gitignore": ".venv\n",
        f".venv/{_SITE}/shop.pth": f"{clone}/src\n",
        f".venv/{_SITE}/__editable___shop_finder.py": f"M = {{'mapped': '{clone}/lib/mapped'}}",
    }
    write_files(clone, sources | installed)
    monkeypatch.setenv("PATH", f"{clone}/.venv/bin:{clone}/bin", prepend=os.pathsep)
    project.submit(check="python -c 'import listed, mapped' && own-script")
    changes = {name: text.replace("clone", "result") for name, text in sources.items()}
    result = project.check(project.add_result(changes))
    assert (result.output.splitlines(), result.sandbox) == (["result"] * 3, sandbox or "on")


def test_package_managers_get_the_proxy_and_mirrors_but_no_credentials(
    project: CheckedRepository, monkeypatch: pytest.MonkeyPatch
) -> None:
    """SANDBOX-11."""
    for name in ("CARGO_HOME", "GOPROXY", "YARN_NPM_REGISTRY_SERVER"):
        monkeypatch.delenv(name, raising=False)
    login = "https://user:exposed@"
    settings = {
        ".cargo/config.toml": 'registry.token = "exposed"\nsource.crates-io.replace-with = "m"\n'
        f'source.m.registry = "sparse+{login}cargo.example.org/"',
        ".m2/settings.xml": "<settings><servers>exposed</servers><mirrors><mirror><mirrorOf>*"
        f"</mirrorOf><url>{login}maven.example.org</url></mirror></mirrors></settings>",
        ".bundle/config": f'BUNDLE_MIRROR__ALL: "{login}gems.example.org"\nBUNDLE_HOST: exposed',
        ".yarnrc.yml": f"npmRegistryServer: {login}yarn.example.org\nnpmAuthToken: exposed",
        ".config/go/env": f"GOPROXY={login}go.example.org,http://127.0.0.1/exposed",
    }
    write_files(project.path.parent, settings)
    project.submit(
        check=f"cd; cat {' '.join(settings)} 2>&-; echo $GOPROXY $YARN_NPM_REGISTRY_SERVER; "
        'test "$YARN_HTTPS_PROXY" = "$HTTPS_PROXY" && grep -q "<port>3128" .m2/settings.xml'
    )
    result = project.check()
    assert result.status == 0
    assert "exposed" not in result.output
    for name in ("cargo", "maven", "gems", "yarn", "go"):
        assert f"https://{name}.example.org" in result.output

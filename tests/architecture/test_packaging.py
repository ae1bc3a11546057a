"""Checks the repository layout, the pinned versions and the contents of the wheel.

The libraries are installed as `soma_protocol` and `soma_registry`, because names as generic as
`protocol` and `registry` would clash with other distributions and with users' own modules.
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement

# The directory of each installed package in the repository.
PACKAGES = {
    "peer": "peer",
    "soma_protocol": "protocol/soma_protocol",
    "soma_registry": "registry/soma_registry",
}
TOP_LEVEL = {
    ".ci",
    ".git-blame-ignore-revs",
    ".gitattributes",
    ".github",
    ".gitignore",
    ".python-version",
    "ARCHITECTURE.md",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "LICENSE",
    "Makefile",
    "README.md",
    "SECURITY.md",
    "SPEC.md",
    "benchmarks",
    "constraints.txt",
    "docs",
    "mkdocs.yml",
    "peer",
    "protocol",
    "pyproject.toml",
    "registry",
    "sample_network",
    "tests",
}


def run_python(*arguments: str, cwd: Path, path: Path | None = None) -> str:
    """Run Python in `cwd` with only `path` as PYTHONPATH, and return its standard output."""
    command = [sys.executable, *arguments]
    environment = {"PYTHONPATH": str(path)} if path else {}
    result = subprocess.run(
        command, cwd=cwd, env=environment, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def test_packages_are_imported_from_this_checkout(root: Path) -> None:
    for package, directory in PACKAGES.items():
        spec = importlib.util.find_spec(package)
        assert spec is not None
        assert spec.origin == str(root / directory / "__init__.py")


def test_no_other_distribution_provides_the_same_packages() -> None:
    owners = importlib.metadata.packages_distributions()
    assert {package: set(owners.get(package, [])) - {"soma-network"} for package in PACKAGES} == {
        package: set() for package in PACKAGES
    }


def test_peer_command_and_its_alias_are_installed_as_console_scripts() -> None:
    scripts = importlib.metadata.distribution("soma-network").entry_points
    assert {
        script.name: script.value for script in scripts if script.group == "console_scripts"
    } == {
        "peer": "peer.__main__:main",
        "soma-peer": "peer.__main__:main",
    }


@pytest.mark.integration
def test_repository_root_has_only_the_expected_entries(root: Path) -> None:
    listed = subprocess.run(
        ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"],
        cwd=root,
        capture_output=True,
        text=True,
        check=True,
    )
    entries = {name.split("/")[0] for name in listed.stdout.split("\0") if name}
    assert entries == TOP_LEVEL


def test_constraints_pin_every_dependency_without_urls_or_paths(root: Path) -> None:
    lines = (root / "constraints.txt").read_text(encoding="utf-8").splitlines()
    pins = [line for line in lines if line and not line.startswith("#")]
    assert not [pin for pin in pins if "==" not in pin or "/" in pin or "@" in pin]
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    requirements = [line for group in groups for line in group]
    pinned = {pin.split("==")[0].lower().replace("_", "-") for pin in pins}
    names = {line.split(">")[0].split("[")[0].lower() for line in requirements}
    assert names - {"soma-network"} <= set(pinned)  # An extra may include another one.


def test_default_installation_does_not_require_numpy(root: Path) -> None:
    project = tomllib.loads((root / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    pending = [(line, "") for line in project["dependencies"]]
    required: set[tuple[str, str]] = set()
    while pending:
        line, extra = pending.pop()
        requirement = Requirement(line)
        if requirement.marker and not requirement.marker.evaluate({"extra": extra}):
            continue
        new = {(requirement.name.lower(), each) for each in ("", *requirement.extras)} - required
        required |= new
        for name, extra in new:
            pending += [(line, extra) for line in importlib.metadata.requires(name) or ()]
    assert ("markupsafe", "") in required  # Only jinja2 names it.
    assert ("numpy", "") not in required


@pytest.fixture(scope="module")
def wheel(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel from this checkout."""
    folder = tmp_path_factory.mktemp("wheel")
    run_python("-m", "hatchling", "build", "-t", "wheel", "-d", str(folder), cwd=root)
    (built,) = folder.glob("*.whl")
    return built


@pytest.mark.integration
def test_wheel_contains_every_package_file(root: Path, wheel: Path) -> None:
    packed = set(zipfile.ZipFile(wheel).namelist())
    expected = {
        f"{package}/{file.relative_to(root / directory).as_posix()}"
        for package, directory in PACKAGES.items()
        for file in (root / directory).rglob("*")
        if file.is_file()
        and "__pycache__" not in file.parts
        and not any(part.startswith(".") for part in file.relative_to(root).parts)
    }
    assert not sorted(expected - packed)
    assert {f"{package}/py.typed" for package in PACKAGES} <= packed
    assert "peer/home/storage/schema.sql" in packed
    assert [name for name in packed if name.startswith("soma_protocol/schemas/")]


@pytest.mark.integration
def test_wheel_installs_only_three_top_level_names(wheel: Path) -> None:
    names = {path.split("/")[0] for path in zipfile.ZipFile(wheel).namelist()}
    importable = {name for name in names if not name.endswith(".dist-info")}
    assert importable == {"peer", "soma_protocol", "soma_registry"}


@pytest.mark.integration
def test_api_can_be_imported_when_user_has_own_modules_named_protocol_and_registry(
    tmp_path: Path,
) -> None:
    (tmp_path / "protocol.py").write_text("OWNER = 'user'\n")
    (tmp_path / "registry").mkdir()
    (tmp_path / "registry" / "__init__.py").write_text("OWNER = 'user'\n")
    (tmp_path / "script.py").write_text(
        "from peer import Peer\n"
        "import protocol, registry\n"
        "print(Peer.__name__, protocol.OWNER, registry.OWNER)\n"
    )
    assert run_python("script.py", cwd=tmp_path).split() == ["Peer", "user", "user"]


@pytest.mark.integration
def test_wheel_works_without_a_checkout(wheel: Path, tmp_path: Path) -> None:
    site = tmp_path / "site"
    zipfile.ZipFile(wheel).extractall(site)
    print_origins = f"for name in {list(PACKAGES)}: print(__import__(name).__file__)"
    origins = run_python("-c", print_origins, cwd=tmp_path, path=site).split()
    assert origins == [str(site / package / "__init__.py") for package in PACKAGES]
    print_help = (
        "import sys; sys.argv = ['peer', '--help']; from peer.interfaces.cli import main; main()"
    )
    assert "Usage: peer" in run_python("-c", print_help, cwd=tmp_path, path=site)

"""Derive the commands for Cargo, Go, Maven, Gradle, Bundler, CMake and Make.

Most of these tools succeed if there is no test. Each function therefore returns None for a project
without tests, so that its results do not count as checked.
"""

from __future__ import annotations

import re

from peer.coding.tasks.ecosystems.project import Commands, Project
from peer.engines.json_fields import read_object
from peer.platform.shell import join_posix

MAKEFILES = ("GNUmakefile", "makefile", "Makefile")  # In the order in which make tries them.
_JVM_TESTS = r"(.*/)?(tests?|src/\w+Test)/.*\.(java|kt|scala|groovy)"
_CMAKE_TESTS = "add_test|ADD_TEST|_discover_tests"
_CMAKE_TEST_OPTION = re.compile(r"(?i)(\w+_|\w*build)?(unit_?)?test(s|ing)?(_enabled?)?")
# Such options turn tests off, or add tests that need more than a compiler.
_CMAKE_SPECIAL_OPTION = re.compile(
    r"(?i)(^|_)(no|disable|skip|without|install|system|external|cuda|gpu|fuzz\w*|valgrind|perf\w*"
    r"|bench\w*|stress|long|slow|extra|integration|network|online|coverage|python|mpi)_"
)


def plan_cargo(project: Project) -> Commands | None:
    """Return the commands for Cargo."""
    # The tests of a Python extension run through Python; on their own they often fail to link.
    if "extension-module" in project.read("Cargo.toml") + project.read("pyproject.toml"):
        return None
    if not project.search(r"#\[([a-z_]+::|rs)?test|^ *//[/!] ```(rust)?$", "*.rs"):
        return None
    workspace = read_object(project.parse("Cargo.toml"), "workspace")
    options = " --workspace" if workspace and "default-members" not in workspace else ""
    return Commands(("cargo fetch",), (f"cargo test{options}",))


def plan_go(project: Project) -> Commands | None:
    """Return the commands for Go."""
    if not project.find(r"(?!vendor/).*_test\.go"):
        return None
    modules = re.findall(r"(?m)^(?:use)?[ \t]*(\.(?:/[\w./-]*)?)(?=\s|$)", project.read("go.work"))
    packages = join_posix(f"{module.rstrip('/')}/..." for module in modules or ["."])
    setup = () if project.has("vendor/modules.txt") else ("go mod download",)
    return Commands(setup, (f"go test {packages}",))


def plan_maven(project: Project) -> Commands | None:
    """Return the commands for Maven."""
    if not project.find(_JVM_TESTS):
        return None
    maven = _choose_wrapper(project, "mvn", ".mvn/wrapper/maven-wrapper.properties")
    # The download fails for modules that depend on each other. The check fetches the remainder.
    setup = f"{maven} -B -q --fail-never dependency:go-offline"
    options = "" if "<module>" in project.read("pom.xml") else " -DfailIfNoTests"
    return Commands((setup,), (f"{maven} -B test{options}",))


def plan_gradle(project: Project) -> Commands | None:
    """Return the commands for Gradle."""
    if not project.find(_JVM_TESTS):
        return None
    gradle = _choose_wrapper(project, "gradle", "gradle/wrapper/gradle-wrapper.jar")
    gradle += " --no-daemon"
    return Commands((f"{gradle} -q dependencies",), (f"{gradle} test",))


def plan_bundler(project: Project) -> Commands | None:
    """Return the commands for Bundler."""
    rakefile = project.read("Rakefile")
    tests = r"(test|spec)/(.*/)?((test|spec|tc)_(?!helper)[^/]*|[^/]*_(test|spec))\.rb"
    if not project.find(tests):
        return None
    check = ["rake compile"] if "ExtensionTask" in rakefile else []
    if project.find(r"spec/.*_spec\.rb") and not project.search("minitest", "*spec_helper.rb"):
        check.append("rspec")
    elif project.has("bin/rails"):
        check.append("rails test")
    elif re.search(
        r"""TestTask\.\w+(?![\w(]| +[:"'])|(task|new|create)[ (:"']+test\b(?!:\w)""", rakefile
    ):
        check.append("rake test")
    elif not project.search("require.*(/autorun|test[/-]unit)", "*.rb"):
        return None  # Loading the files would succeed without running a test.
    else:
        files = "{test,spec}/**/{test_*,spec_*,tc_*,*_test,*_spec}.rb"
        script = f'Dir["./{files}"].each {{ |file| require file }}'
        check.append(f"ruby -Ilib:test:spec -e '{script}'")
    # The system's gem directory is not writable.
    setup = "(bundle check || (bundle config set --local path vendor/bundle && bundle install))"
    return Commands((setup,), tuple(f"bundle exec {step}" for step in check))


def plan_cmake(project: Project) -> Commands | None:
    """Return the commands for CMake."""
    if "scikit" in project.read("pyproject.toml"):  # Only Python's installer can configure it.
        return None
    if not any(project.search(_CMAKE_TESTS, names) for names in ("*CMakeLists.txt", "*.cmake")):
        return None
    files = project.find(r"(tests?/)?CMakeLists\.txt|(cmake/)?\w*[oO]ptions\.(cmake|txt)")[:5]
    text = "\n".join(map(project.read, files))
    names = re.findall(
        r"(?im)^[ \t]*(?:\w*option\s*\(\s*|set\s*\((?=.*CACHE BOOL))(\w{1,80})", text
    )
    options = "".join(
        f" -D{name}=ON"
        for name in dict.fromkeys([*names, *re.findall(r"\bBUILD_TESTING\b", text)])
        if _CMAKE_TEST_OPTION.fullmatch(name) and not _CMAKE_SPECIAL_OPTION.search(name)
    )
    build = "cmake-build" if project.find(r"(?i)build(/.*)?") else "build"
    check = (
        f"cmake -S . -B {build}{options}",
        f"cmake --build {build} --parallel 4",
        f"(cd {build} && ctest --output-on-failure --no-tests=error)",
    )
    return Commands((), check)


def plan_make(project: Project) -> Commands | None:
    """Return the command for a Makefile whose target `test` has a recipe or prerequisites."""
    text = next((project.read(name) for name in MAKEFILES if name in project.paths), "")
    text = re.sub(r"#.*", "", text.replace("\\\n", " "))
    rules = re.findall(r"(?m)^([\w./ -]+)::?([^:=\n]*)$(\n+\t *\S)?", text)
    if not any("test" in names.split() and (needs.strip() or run) for names, needs, run in rules):
        return None
    is_phony = any(
        names.strip() == ".PHONY" and "test" in needs.split() for names, needs, _ in rules
    )
    # Otherwise make takes a directory `test` for the finished target, and runs nothing.
    return Commands((), ("make test" if is_phony else "make -B test",))


def _choose_wrapper(project: Project, program: str, support_file: str) -> str:
    """Return the command that starts a build tool."""
    wrapper = f"{program}w"
    if wrapper not in project.paths or support_file not in project.paths:
        return program
    return f"./{wrapper}" if wrapper in project.executables else f"bash {wrapper}"

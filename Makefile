# Development tasks. Requires Python >= 3.14 and make; Python dependencies are installed in .venv.

# The version in .python-version is preferred, because orjson has no wheel for a newer one.
PYTHON  ?= $(shell version=$$(cat .python-version); command -v python$$version || \
             uv python find --system $$version 2>/dev/null || echo python3)
WORKERS ?= 2
# Integration tests wait for subprocesses or I/O, so they use more processes than there are cores.
TESTERS ?= 3
SEEDS   ?= 100
# The test files or directories to run, for example TESTS=tests/coding/tasks.
TESTS   ?= tests
# The parts that `make test-without` removes: all, coding or the name of an extension.
REMOVE  ?= all
# The tests that it and `make test-changed` run.
MARKS   ?= not slow
# The revision that `make test-changed` compares with; by default the upstream branch, or else HEAD.
BASE    ?=
HOURS   ?= 1
# The absolute path of the directory in which `make frameworks` installs its programs.
FRAMEWORKS ?= $(CURDIR)/build
VENV    := .venv
BIN     := $(VENV)/bin
INSTALL := $(BIN)/python -m pip --disable-pip-version-check install --quiet -c constraints.txt

# One stamp file per dependency set, so that pip runs only when the requirements change.
CREATED := $(VENV)/.made
RUNTIME := $(VENV)/.runtime
DEV     := $(VENV)/.dev
BENCH   := $(VENV)/.bench
MUTANTS := $(VENV)/.mutants
SRT      = $$($(BIN)/python -c 'from peer.engines.sandbox.launch import SRT_PACKAGE; print(SRT_PACKAGE)')
PYTEST  := $(BIN)/python -m pytest --dist worksteal
FAST    := -m 'not integration and not slow'
PRODUCT := protocol/soma_protocol registry/soma_registry peer
INPUTS  := $(CREATED) pyproject.toml constraints.txt

LATEST      := build/latest
EXTRA_TESTS := tests/extensions/search/test_embedding.py tests/extensions/search/test_vectors.py tests/contract \
               tests/coding/code/contract \
               tests/extensions/search/test_semantic_search.py \
               tests/extensions/search/test_semantic_commands.py tests/registry/test_nats.py tests/interfaces/web/test_dashboard.py \
               tests/coding/sessions/test_mcp_server.py tests/extensions/a2a/test_a2a.py \
               tests/interfaces/mcp \
               tests/channels/test_notifications.py

LAB           := tests/windows/lab.sh
WINDOWS_TESTS := tests/platform tests/protocol tests/home/storage tests/contract tests/windows \
                 tests/coding/code/contract tests/coding/tasks/windows tests/coding/code/windows

# Some environments set this, which makes every test subprocess recompile the code.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: help venv demo test test-changed test-integration test-core test-rest test-without test-slow test-latest coverage coverage-all model static \
        lint format format-check types types-portable layers sample \
        sample-is-current schemas reference docs bench sim years floods git-load bugs mutants fuzz soak drives crash \
        networks sandbox postgres gitea nanobot hermes agentdojo mail-server browser-server github-api axe behaviours acceptance agents frameworks windows check check-full constraints clean

help:  ## List the targets
	@sed -n 's/^\([a-z-]*\):.*##  *\(.*\)/\1 \2/p' Makefile | \
	  while read -r name text; do printf '  make %-18s %s\n' "$$name" "$$text"; done

venv: $(DEV)  ## Install the development dependencies in .venv

demo: $(RUNTIME)  ## Watch five agents on two machines work together through a folder
	$(BIN)/peer demo

test: $(DEV)  ## Run the unit tests and the journeys; needs only Python and git
	$(PYTEST) -n $(WORKERS) $(FAST) $(TESTS)

test-changed: model  ## Run the tests that your changes can affect, except slow ones; BASE=REV compares with REV
	$(BIN)/python -m tests.support.harness.changes --base='$(BASE)' --marks='$(MARKS)' --dist worksteal -n $(TESTERS)

test-integration: model  ## Test with real git, workers, daemons and the sandbox; TESTS=tests/coding/tasks selects
	$(PYTEST) -n $(TESTERS) -m 'integration and not slow' $(TESTS)

test-core: model  ## Run the integration tests of the core as it ships, except a few long ones
	$(PYTEST) -n $(TESTERS) -m 'integration and not slow and not full' $(TESTS)

test-rest: model  ## Run the other integration tests: those, and the optional parts'
	$(PYTEST) -n $(TESTERS) -m 'integration and not slow and full' $(TESTS)

test-without: $(DEV)  ## Test a copy without the coding tools and the extensions; REMOVE=coding keeps the latter
	$(BIN)/python -m tests.support.harness.removal $(REMOVE) --dist worksteal -n $(TESTERS) -m '$(MARKS)' $(TESTS)

test-slow: model networks  ## Run the slow tests, 100 simulations, and property tests with more examples
	HYPOTHESIS_PROFILE=full $(PYTEST) -n $(TESTERS) -m 'slow or sampled' $(TESTS)

# Users install without constraints.txt, so this checks the version ranges in pyproject.toml.
test-latest:  ## Test the integrations with the newest allowed dependencies
	$(PYTHON) -m venv --clear $(LATEST)
	$(LATEST)/bin/python -m pip --disable-pip-version-check install --quiet \
	  -e '.[dev,embed,nats]'
	$(LATEST)/bin/python -m peer knowledge index --download-only
	$(LATEST)/bin/python -m pytest -n $(TESTERS) --dist worksteal $(EXTRA_TESTS)

coverage: $(DEV)  ## Enforce each package's line coverage by the unit tests and journeys
	$(BIN)/python -m coverage erase
	$(BIN)/python -m coverage run -m pytest --dist worksteal -n $(WORKERS) -m '(costly or not integration) and not slow'
	$(BIN)/python -m coverage combine --quiet
	$(BIN)/python -m tests.support.harness.coverage_floors

coverage-all: model  ## Enforce the line and branch coverage by all tiers together
	$(BIN)/python -m coverage erase
	$(BIN)/python -m coverage run -m pytest -n $(WORKERS)
	$(BIN)/python -m coverage combine --quiet
	$(BIN)/python -m coverage report --include='protocol/*,registry/*' --fail-under=100
	$(BIN)/python -m coverage report --include='peer/*' --fail-under=90

mutants: $(MUTANTS)  ## Check that `make test` notices faults in the agents' code; SEED=2 COUNT=200 selects
	$(BIN)/python -m tests.mutation $(if $(SEED),--seed $(SEED)) $(if $(COUNT),--count $(COUNT))

lint: $(DEV)  ## Check style and banned APIs with ruff
	$(BIN)/ruff check .

format: $(DEV)  ## Format the code and apply safe lint fixes
	$(BIN)/ruff check --fix .
	$(BIN)/ruff format .

format-check: $(DEV)  ## Check the formatting
	$(BIN)/ruff format --check .

types: $(DEV)  ## Check types with mypy in strict mode
	$(BIN)/mypy --platform linux

types-portable: $(DEV)  ## Check the product's types for Windows and macOS
	$(BIN)/mypy --platform win32 --cache-dir .mypy_cache/win32 $(PRODUCT)
	$(BIN)/mypy --platform darwin --cache-dir .mypy_cache/darwin $(PRODUCT)

layers: $(DEV)  ## Check the import contracts
	$(BIN)/lint-imports --no-logo

sample: $(RUNTIME)  ## Regenerate sample_network/
	$(BIN)/python -m tests.support.sample.generate

schemas: $(RUNTIME)  ## Regenerate the JSON schemas after changing a wire type
	$(BIN)/python -m tests.support.write_schemas

reference: $(DEV)  ## Regenerate docs/reference/ and the command output in the docs
	$(BIN)/python -m tests.docs --write

docs: $(DEV)  ## Build the searchable site in build/site, and check its links
	NO_MKDOCS_2_WARNING=1 $(BIN)/python -m mkdocs build
	@echo 'to read and search it, run `$(BIN)/mkdocs serve`'

sample-is-current: $(RUNTIME)  ## Check that sample_network/ is up to date
	@fresh=$$(mktemp -d) && trap 'rm -rf "$$fresh"' EXIT && cp -R sample_network "$$fresh" && \
	  $(BIN)/python -m tests.support.sample.generate "$$fresh/sample_network" >/dev/null && \
	  { git --no-pager diff --no-index --stat -- sample_network "$$fresh/sample_network" || \
	    { echo 'sample_network/ is out of date; run `make sample`' >&2; exit 1; }; }

bench: $(BENCH) model nanobot agentdojo  ## Run the benchmarks
	$(BIN)/python -m benchmarks

sim: $(DEV) networks  ## Simulate 100 networks, 100 squads, 100 nights and 1,000 workers
	SEEDS=$(SEEDS) $(BIN)/python -m pytest -n $(WORKERS) -m slow \
	  tests/coding/code/simulation/test_squads.py tests/coding/code/simulation/test_night.py \
	  tests/coding/code/simulation/test_workers.py

networks: $(RUNTIME)  ## Simulate 100 fixed seeds with faults; SEEDS=2000 for more
	$(BIN)/python -m tests.simulation soak --seeds $(SEEDS) --from 1 --workers $(WORKERS)

years: $(DEV)  ## Simulate two years and check that storage stays bounded
	MONTHS=24 $(BIN)/python -m pytest tests/simulation/test_two_years.py

floods: $(DEV)  ## Test with 200,000 junk files and every kind of special file
	JUNK=200000 $(BIN)/python -m pytest tests/bus/delivery/test_special_files.py \
	  -k "thousands_of_junk or in_place_of_a_document"

git-load: $(DEV)  ## Exchange 1,000 messages through a git server, with kills and an outage
	GIT_MESSAGES=1000 $(BIN)/python -m pytest -s tests/home/git_remote/test_concurrent_peers.py

bugs: $(DEV)  ## Report which checker catches each planted bug
	$(BIN)/python -m tests.simulation.bugs

fuzz: $(DEV)  ## Fuzz 100,000 files in the shared folder (minutes)
	$(BIN)/python -m tests.fuzz

soak: $(RUNTIME)  ## Simulate new random seeds on all cores; HOURS=8 for a night
	$(BIN)/python -m tests.simulation soak --hours $(HOURS)

drives: $(DEV)  ## Test on every file system that can be mounted (needs root)
	DRIVES=all $(BIN)/python -m pytest -v tests/drives

crash: $(DEV)  ## Inject 10,000 crashes and I/O errors (hours; some need root)
	$(BIN)/python -m tests.extensions.collective.crash $(if $(KILLS),--kills $(KILLS)) $(if $(SEED),--seed $(SEED))

model: $(DEV)  ## Download the embedding model, for the tests of semantic search
	$(BIN)/python -m peer knowledge index --download-only || echo 'no model: semantic search is not tested'

sandbox: $(RUNTIME)  ## Install the sandbox runtime for the tests of the real sandbox (needs npm)
	npm install --silent --no-audit --no-fund --ignore-scripts --prefix build/sandbox $(SRT)

postgres:  ## Install PostgreSQL with pgvector for the shared index's tests (needs micromamba)
	test -x build/postgres/bin/postgres || micromamba create --quiet --yes \
	  --prefix $(abspath build/postgres) --channel conda-forge postgresql pgvector

gitea:  ## Install Gitea for the tests of issues and pull requests (needs micromamba)
	test -x build/gitea/bin/gitea || micromamba create --quiet --yes \
	  --prefix $(abspath build/gitea) --channel conda-forge gitea=1.25

mail-server:  ## Install a published MCP server for the tests with a real mailbox (needs Dovecot)
	test -x build/mail-server/bin/mcp-email-server || { $(PYTHON) -m venv build/mail-server && \
	  build/mail-server/bin/pip install --quiet mcp-email-server==1.13.3; }

browser-server:  ## Install Playwright's MCP server for the test with a real browser (needs npm and Chromium)
	npm install --silent --no-audit --no-fund --ignore-scripts --prefix build/browser-server \
	  @playwright/mcp@0.0.88

nanobot:  ## Install nanobot, with which the benchmarks `answer` and `cost` compare
	test -d build/nanobot/tokenizer || { $(PYTHON) -m venv build/nanobot && \
	  build/nanobot/bin/python -m pip install --quiet nanobot-ai==0.5.0 && \
	  build/nanobot/bin/python -m pip install --quiet --no-deps --no-compile \
	    --target build/nanobot/tokenizer llama-index-core==0.14.26; }

hermes:  ## Install Hermes Agent, with which the same benchmarks compare (needs micromamba)
	@# It does not support Python 3.14.
	test -x $(FRAMEWORKS)/hermes/bin/pip || micromamba create --quiet --yes \
	  --prefix $(FRAMEWORKS)/hermes --channel conda-forge python=3.13 pip
	$(FRAMEWORKS)/hermes/bin/pip --disable-pip-version-check install --quiet \
	  'hermes-agent[acp,mcp,anthropic]==0.19.0' aiohttp==3.14.1

agentdojo:  ## Install AgentDojo, whose calls the benchmark `permissions` sends through the rules
	test -d build/agentdojo/installed || { $(PYTHON) -m venv build/agentdojo && \
	  build/agentdojo/bin/python -m pip install --quiet agentdojo==0.1.35 && \
	  mkdir build/agentdojo/installed; }

github-api:  ## Install GitHub's API description for the tests of its adapter (needs npm)
	npm install --silent --no-audit --no-fund --ignore-scripts --prefix build/github \
	  @octokit/openapi@24.0.0 @octokit/graphql-schema@16.0.0

axe:  ## Install axe-core for the dashboard's accessibility tests (needs npm)
	npm install --silent --no-audit --no-fund --ignore-scripts --prefix build/axe axe-core@4.14.2

behaviours: $(DEV) sandbox  ## Run careless, dishonest and honest agents on real packages (needs npm)
	REQUIRE_SANDBOX=1 $(PYTEST) -n $(WORKERS) tests/coding/code/behaviours

acceptance: $(DEV) gitea  ## Follow the README as three Unix users with real agents, cron and SSH (as root)
	@for program in npm tmux bwrap socat rg pipx cron sshd chromedriver cmake go rustup; do command -v $$program >/dev/null || { echo >&2 \
	  "$$program is missing (Debian: apt-get install npm tmux bubblewrap socat ripgrep pipx cron openssh-server chromium-driver cmake golang-go; rustup.rs)"; \
	  exit 1; }; done
	npm install --silent --no-audit --no-fund --prefix build/agents @anthropic-ai/claude-code@latest @openai/codex@latest
	tests/acceptance/isolate.sh build/agents $(BIN)/python -m pytest -s tests/acceptance

agents: model  ## Test with real agent programs and A2A clients (needs npm, tmux and nginx)
	@for program in npm tmux git bwrap socat rg nginx; do PATH="$$PATH:/usr/sbin" command -v $$program >/dev/null || { echo >&2 \
	  "$$program is missing (Debian: apt-get install npm tmux git bubblewrap socat ripgrep nginx)"; \
	  exit 1; }; done
	npm install --silent --no-audit --no-fund --prefix build/agents \
	  @anthropic-ai/claude-code@latest @openai/codex@latest @google/gemini-cli@latest \
	  opencode-ai@latest $(SRT)
	AGENTS=$(CURDIR)/build/agents/node_modules/.bin $(BIN)/python -m tests.engines.programs
	AGENTS=$(CURDIR)/build/agents/node_modules/.bin $(BIN)/python -m benchmarks wakeup
	$(INSTALL) --upgrade --target build/a2a a2a-sdk
	PYTHONPATH=$(CURDIR)/build/a2a $(BIN)/python -m pytest tests/extensions/a2a/test_a2a_proxy.py

frameworks: $(DEV) hermes sandbox  ## Test the real OpenClaw and Hermes (needs npm and micromamba)
	npm install --silent --no-audit --no-fund --prefix $(FRAMEWORKS)/openclaw openclaw@2026.9.6
	REQUIRE_SANDBOX=1 FRAMEWORKS=$(FRAMEWORKS) $(BIN)/python -m pytest tests/engines/frameworks

windows: $(DEV)  ## Test on Windows Python under Wine (needs Debian 12 and micromamba)
	PATH="$(abspath $(BIN)):$$PATH" $(LAB) build
	trap '$(LAB) stop' EXIT; \
	  $(LAB) run python -m pytest -n $(WORKERS) --dist worksteal -m 'not posix' $(WINDOWS_TESTS) </dev/null && \
	  WINDOWS_LAB=$${WINDOWS_LAB:-build/windows} $(BIN)/python -m pytest -n $(WORKERS) tests/windows/test_mixed_cluster.py

static: format-check lint types layers sample-is-current docs  ## Run the checks that are not tests

check: static test test-core  ## Run every check that a change must pass

check-full: check types-portable test-rest test-without  ## Also run the rest; before a release, and after a change to coding or engines

constraints:  ## Pin the newest allowed dependencies in constraints.txt
	rm -rf build/pins && $(PYTHON) -m venv build/pins
	build/pins/bin/python -m pip --disable-pip-version-check install --quiet '.[dev,bench,mutants]'
	{ sed '/^[^#]/,$$d' constraints.txt; \
	  build/pins/bin/python -m pip freeze --exclude soma-network; } > build/constraints.txt
	mv build/constraints.txt constraints.txt && rm -rf build/pins

clean:  ## Remove the virtual environment, build output and caches
	rm -rf $(VENV) build dist htmlcov .coverage .coverage.* .hypothesis
	rm -rf .pytest_cache .mypy_cache .ruff_cache .import_linter_cache

$(CREATED):
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' || { echo >&2 \
	  'Python >= 3.14 is required; install it, or select it with make PYTHON=PATH'; \
	  exit 1; }
	@$(PYTHON) -c 'import ensurepip' || { echo >&2 \
	  '`$(PYTHON)` cannot create virtual environments; install its venv package (Debian: python3-venv)'; \
	  exit 1; }
	$(PYTHON) -m venv --clear $(VENV)
	@touch $@

$(RUNTIME): $(INPUTS)
	$(INSTALL) -e .
	@touch $@

$(DEV): $(INPUTS)
	$(INSTALL) -e '.[dev]'
	@touch $(RUNTIME) $@

$(BENCH): $(INPUTS)
	$(INSTALL) -e '.[dev,bench]'
	@touch $(RUNTIME) $(DEV) $@

$(MUTANTS): $(INPUTS)
	$(INSTALL) -e '.[dev,mutants]'
	@touch $(RUNTIME) $(DEV) $@

# This workflow passes actionlint, but has not run yet. See docs/guides/machines.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

defaults:
  run:
    shell: bash

jobs:
  check:
    name: make ${{ matrix.target }} ${{ matrix.tests }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: static
          - target: ${{ github.event_name == 'schedule' && 'test-slow' || 'test' }}
          - target: types-portable
          - target: coverage
          - target: test-without
          - {target: test-integration, tests: "tests/[ab]*/"}
          - {target: test-integration, tests: "tests/c*/"}
          - {target: test-integration, tests: "tests/[d-j]*/"}
          - {target: test-integration, tests: "tests/[k-z]*/"}
    runs-on: ubuntu-24.04
    timeout-minutes: 250
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0  # The tests of the migration run the previous release.
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Allow the sandbox to create user namespaces
        run: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
      - run: .ci/run ${{ matrix.target }} "TESTS=${{ matrix.tests || 'tests' }}"

  portable:
    name: Portable tests on ${{ matrix.os }}
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - run: python -m pip install -c constraints.txt -e '.[dev]'
      - run: >-
          python -m pytest -n auto --dist worksteal
          tests/platform tests/protocol tests/home/storage tests/contract tests/windows
          tests/coding/code/contract tests/coding/tasks/windows tests/coding/code/windows

  install:
    name: Install on ${{ matrix.os }} with Python ${{ matrix.python }}
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, macos-latest, windows-latest]
        python: ["3.14", "3.15"]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: ${{ matrix.python }}
      - run: .ci/check-install python

# Runs the phases of .ci/run side by side. That script also runs on any developer's machine.
name: ci

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        phase: [lint, docs, test, matrix, trials, browser, newest, ecosystem, dist, compose]
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
          cache: pip
          cache-dependency-path: .ci/constraints.txt
      - uses: mamba-org/setup-micromamba@v2 # for the servers, and the newest Python
        with:
          init-shell: none
      - if: contains(fromJSON('["trials", "browser", "newest"]'), matrix.phase) # conda-forge has no PgBouncer
        run: sudo apt-get update && sudo apt-get install --yes pgbouncer
      - run: .ci/run ${{ matrix.phase }}

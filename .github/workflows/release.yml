# Publishes a tag such as v0.1.0 to the package index. RELEASING.md says how to make one.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/setup-python@v5
        with:
          python-version-file: .python-version
      - name: The tag is the version
        run: grep --fixed-strings --line-regexp "__version__ = \"${GITHUB_REF_NAME#v}\"" dref_django/__init__.py
      - uses: mamba-org/setup-micromamba@v2 # for the servers, and each Python that the wheel is tested on
        with:
          init-shell: none
      - run: sudo apt-get update && sudo apt-get install --yes libmariadb-dev # to build mysqlclient
      - run: make dist
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist/
          if-no-files-found: error

  publish:
    needs: [ci, build]
    runs-on: ubuntu-latest
    environment: pypi
    permissions:
      id-token: write # the index trusts this workflow; there is no password
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist/
      - uses: pypa/gh-action-pypi-publish@release/v1

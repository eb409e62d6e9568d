name: Tests

on:
  push: {branches: [main]}
  pull_request:

permissions: {contents: read}

jobs:
  linux:
    name: Linux
    runs-on: ubuntu-latest
    # The tests make network namespaces and boot a small kernel.
    container: {image: "python:3.14-trixie", options: --privileged}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with: {fetch-depth: 0} # Nodes of earlier commits join a mesh with the current one.
      - uses: actions/setup-node@v6
        with: {node-version: "26"}
      - uses: mamba-org/setup-micromamba@v2 # It installs Python for Windows.
      - run: .ci/run full

  unit:
    name: Unit tests without root, Python ${{ matrix.python }}
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with: {python-version: "${{ matrix.python }}"}
      - run: python -m pip install --upgrade pip
      - name: Install without a compiler
        # The extra `record` is left out, because mcap requires lz4, which has no wheels for 3.15.
        run: |
          pip install --only-binary :all: --dry-run '.[agent,etcd,fast-multicast,keyring,mqtt,qr]'
          pip install --only-binary :all: --editable .
      - run: pip install --group test
      - run: pytest

  # The whole unit tier. A test that cannot run on a system is skipped with its reason.
  other-systems:
    name: ${{ matrix.system }}, Python ${{ matrix.python }}
    runs-on: ${{ matrix.system }}
    strategy:
      fail-fast: false
      matrix:
        system: [windows-latest, macos-latest]
        python: ["3.14", "3.15"]
        include: [{system: windows-11-arm, python: "3.14"}]
    timeout-minutes: 60
    defaults: {run: {shell: bash}}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with: {python-version: "${{ matrix.python }}"}
      - name: Install from a clone, where Git for Windows writes text files in place of links
        run: |
          python -m pip install --upgrade pip
          pip install '.[agent]'
          cd docs
          covey --version
          covey demo
      - name: Replace the text files by links, which the tests need
        run: |
          git config core.symlinks true
          git ls-files --stage src/covey | awk '$1 == 120000 {print $4}' | xargs rm
          git checkout -- src/covey
          test -f src/covey/mesh/node.py
      - name: Test
        run: |
          pip install --group test
          pytest -rfEs

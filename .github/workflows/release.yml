name: Release

on:
  push: {tags: ["v*"]}

jobs:
  build:
    runs-on: ubuntu-latest
    permissions: {contents: read}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - run: pip install build twine
      - run: python -m build
      - run: twine check --strict dist/*
      - name: Compare the tag with the version
        run: test -f "dist/covey-${GITHUB_REF_NAME#v}.tar.gz"
      - name: Check that `repository` is set in pyproject.toml
        run: unzip -p dist/*.whl '*/METADATA' | grep '^Project-URL'
      - uses: actions/upload-artifact@v7
        with: {name: dist, path: dist/}

  publish:
    needs: build
    runs-on: ubuntu-latest
    environment: pypi
    permissions: {id-token: write}
    steps:
      - uses: actions/download-artifact@v8
        with: {name: dist, path: dist/}
      - uses: pypa/gh-action-pypi-publish@release/v1

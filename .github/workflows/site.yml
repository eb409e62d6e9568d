name: Site

on:
  push: {branches: [main]}

permissions: {contents: read, id-token: write, pages: write}

jobs:
  publish:
    runs-on: ubuntu-latest
    environment: {name: github-pages, url: "${{ steps.deployment.outputs.page_url }}"}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with: {python-version-file: .python-version}
      - run: pip install --editable . --group docs
      - run: sphinx-build -W docs build/site
      - uses: actions/upload-pages-artifact@v5
        with: {path: build/site}
      - id: deployment
        uses: actions/deploy-pages@v5

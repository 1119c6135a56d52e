# Publishes the manual on GitHub Pages. The caller must grant `contents: read`, `pages: write` and `id-token: write`.
#
# In the repository's settings, the source of Pages must be "GitHub Actions", and the environment `github-pages` must
# allow the tags `v*`.
name: Book

on:
  workflow_call:

permissions:
  contents: read

jobs:
  # It has a job of its own, so that no package from npm runs beside a token that may write.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          post-cleanup: none
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: make book
        env:
          BOOK_DIR: ${{ runner.temp }}/book
          TAG: ${{ github.ref_name }}
          REPOSITORY: ${{ github.repository }}
          SERVER: ${{ github.server_url }}
      - uses: actions/upload-pages-artifact@v5
        with:
          path: ${{ runner.temp }}/book

  publish:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    concurrency: pages
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v5

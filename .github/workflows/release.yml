# Turns a tag into a release of the repository that runs it. The steps are in scripts/release.sh, and
# `make release-test` runs them on any machine.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

concurrency: release-${{ github.ref }}

env:
  TAG: ${{ github.ref_name }}
  REPOSITORY: ${{ github.repository }}
  SERVER: ${{ github.server_url }}
  REGISTRY_USER: ${{ github.actor }}

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make release-check

  packages:
    needs: check
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # A binary needs the glibc that it was built with, or a later one. The runner's is too new for Debian 12.
    container: rust:1.95-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make release-packages
        env:
          # The clone belongs to the runner's user, and the container runs as root.
          GIT_CONFIG_COUNT: 1
          GIT_CONFIG_KEY_0: safe.directory
          GIT_CONFIG_VALUE_0: "*"
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ runner.arch }}
          path: dist
          if-no-files-found: error

  # It has a job of its own, so that no package from npm runs beside a token that may write.
  library:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: make release-library
      - uses: actions/upload-artifact@v7
        with:
          name: packages-library
          path: dist
          if-no-files-found: error

  image:
    needs: packages
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 15
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages-${{ runner.arch }}
          path: dist
      - run: make release-image
        env:
          REGISTRY_PASSWORD: ${{ github.token }}

  publish:
    needs: [image, library]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          pattern: packages-*
          merge-multiple: true
          path: dist
      - run: make release-publish
        env:
          REGISTRY_PASSWORD: ${{ github.token }}
      - run: make release-announce
        env:
          GH_TOKEN: ${{ github.token }}

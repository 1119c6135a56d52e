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
      - run: scripts/release.sh check

  # Nothing is pushed or published before all suites have passed.
  suites:
    needs: check
    uses: ./.github/workflows/ci.yml

  # The Mac only compiles the small client. The next job packs it, because the scripts need GNU's tools.
  macos:
    needs: check
    strategy:
      matrix:
        include:
          - { arch: X64, target: x86_64-apple-darwin }
          - { arch: ARM64, target: aarch64-apple-darwin }
    runs-on: macos-15
    timeout-minutes: 30
    env:
      RUSTUP_TOOLCHAIN: "1.100"
      CARGO_PROFILE_RELEASE_STRIP: symbols
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --target ${{ matrix.target }}
      - run: cargo build --release --locked -p waystation --no-default-features --target ${{ matrix.target }}
      - if: matrix.arch == runner.arch
        run: target/${{ matrix.target }}/release/waystation --version
      - uses: actions/upload-artifact@v7
        with:
          name: macos-${{ matrix.arch }}
          path: target/${{ matrix.target }}/release/waystation
          if-no-files-found: error

  packages:
    needs: macos
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    # A binary built with the runner's own libraries would load neither on Debian 12 nor on Red Hat 9.
    container: rust:1.100-bookworm
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: macos-${{ runner.arch }}
          path: target/macos
      - run: scripts/release.sh packages
        env:
          MACOS_CLIENT: target/macos/waystation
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
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: scripts/release.sh library
      - uses: actions/upload-artifact@v7
        with:
          name: packages-library
          path: dist
          if-no-files-found: error

  image:
    needs: [packages, suites]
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
      - run: scripts/release.sh image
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
      - run: scripts/release.sh publish
        env:
          REGISTRY_PASSWORD: ${{ github.token }}
      - run: scripts/release.sh announce
        env:
          GH_TOKEN: ${{ github.token }}

  # The site describes the last release, so a pre-release leaves it alone.
  book:
    needs: publish
    if: ${{ !contains(github.ref_name, '-') }}
    permissions:
      contents: read
      pages: write
      id-token: write
    uses: ./.github/workflows/book.yml

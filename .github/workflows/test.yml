# Checks each change: format, lints, all tests of the pure packages and the simulator, and the README's two commands.
# The tests on real hosts need root on Debian, so they are left to `.ci/run`.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

env:
  CARGO_INCREMENTAL: 0

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - name: Install the Rust that Cargo.toml names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component rustfmt,clippy
          echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"

      - run: cargo fmt --all --check

      - run: .ci/lint

      - run: cargo clippy --workspace --all-targets --locked -- -D warnings

      - run: cargo test --locked --package=dunlin-{gossip,names,network,routes,placement,core,compose,docker,sim}

      - run: cargo run --locked -- demo

      - run: .ci/test

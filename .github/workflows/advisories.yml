# Checks the dependencies for known vulnerabilities. New ones appear without a commit, so this runs each week.
name: advisories

on:
  schedule:
    - cron: "17 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - run: rustup update stable

      - run: cargo install --locked cargo-deny@0.19.0

      - run: cargo deny --all-features check --config .cargo/deny.toml advisories

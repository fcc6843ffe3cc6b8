# Runs the tutorial with the official images of WordPress and MariaDB, on both processors. The gate has only stand-ins
# from Debian's packages. The images change without a commit, so this runs each week.
name: tutorial

on:
  schedule:
    - cron: "43 4 * * 2"
  workflow_dispatch:

permissions:
  contents: read

env:
  CARGO_INCREMENTAL: 0

jobs:
  tutorial:
    name: tutorial (${{ matrix.processor }})
    strategy:
      fail-fast: false
      matrix:
        include:
          - {processor: amd64, runner: ubuntu-24.04}
          - {processor: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - name: Install the Rust that Cargo.toml names
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal
          echo "RUSTUP_TOOLCHAIN=$version" >>"$GITHUB_ENV"

      - name: Install the programs of the hosts
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends \
            busybox-static docker-registry e2fsprogs iptables jq nftables openssh-server skopeo
          sudo modprobe --all br_netfilter overlay sch_tbf wireguard

      - name: Give the hosts the runner's Docker Engine
        run: |
          mkdir "$RUNNER_TEMP/engine"
          for program in containerd containerd-shim-runc-v2 docker-proxy dockerd; do
            cp "$(command -v "$program")" "$RUNNER_TEMP/engine"
          done
          dockerd --version

      # The hosts have no way out. The test serves these images from a registry of its own.
      - name: Download the images
        run: |
          mkdir "$RUNNER_TEMP/images"
          for image in mariadb:11 wordpress:latest; do
            skopeo copy --retry-times 3 "docker://docker.io/library/$image" "dir:$RUNNER_TEMP/images/${image%:*}"
          done

      - name: Build
        run: |
          cargo build --locked --profile test --workspace --bin dunlin --test end_to_end \
            --message-format json-render-diagnostics >"$RUNNER_TEMP/build.json"
          tests=$(jq -r 'select(.target.name == "end_to_end") | .executable' "$RUNNER_TEMP/build.json")
          binary=$(jq -r 'select(.target.name == "dunlin") | .executable' "$RUNNER_TEMP/build.json")
          printf '%s\n' "TESTS=$tests" "BINARY=$binary" >>"$GITHUB_ENV"

      - name: Follow the tutorial
        shell: bash
        run: |
          sudo env DUNLIN_BINARY="$BINARY" DUNLIN_NEW_ENGINE="$RUNNER_TEMP/engine" \
            DUNLIN_OFFICIAL_IMAGES="$RUNNER_TEMP/images" "$TESTS" --nocapture tutorial::blog_ | tee "$RUNNER_TEMP/log"
          # A test that is skipped passes too.
          grep 'the blog is back after' "$RUNNER_TEMP/log"

# The functions that the scripts in `.ci` share. They source this file in the root of the repository.
# shellcheck shell=bash
command -v cargo >/dev/null || { echo "no cargo: install Rust 1.100 or later with rustup"; exit 1; }

install_from_debian() { DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "$@"; }

# Installs the programs that the tests use, and tells the tests where the unpacked ones are.
install_tools() {
  export DUNLIN_RESOLVED=$PWD/target/systemd-resolved DUNLIN_NEW_ENGINE=$PWD/target/new-engine
  export DUNLIN_APPS_IMAGE=$PWD/target/debian-apps.tar DUNLIN_BLOG_IMAGE=$PWD/target/debian-blog.tar
  export DUNLIN_MARIADB_IMAGE=$PWD/target/debian-mariadb.tar
  .ci/tools
  .ci/new-engine "$DUNLIN_NEW_ENGINE"
}

make_images() {
  .ci/debian-apps "$DUNLIN_APPS_IMAGE" && .ci/debian-apps "$DUNLIN_BLOG_IMAGE" blog &&
    .ci/debian-apps "$DUNLIN_MARIADB_IMAGE" mariadb
}

# Tells the tests about real Compose files, traces and latencies: those of DUNLIN_DATA, or those next to the checkout.
find_data() {
  [ -n "${DUNLIN_DATA:-}" ] || [ -d ../shared/data ] || return 0
  DUNLIN_DATA=$(realpath -m "${DUNLIN_DATA:-../shared/data}")
  export DUNLIN_DATA
}

# Runs `cargo build`, and prints the path that Cargo reports for one of its programs.
build_program() { # name option...
  cargo build --message-format json-render-diagnostics "${@:2}" |
    sed -n '/"profile":{[^}]*"test":false/s/.*"executable":"\([^"]*\)".*/\1/p' | grep "/$1\$"
}

# Builds a program from the same packages as the tests, and prints its path.
build_debug_program() { build_program "$1" --profile test --workspace --locked --bins; }

# Each Rust brings new lints, so a warning is an error only with the version in Cargo.toml.
deny_warnings=()
if [[ $(rustc --version) == "rustc $(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)."* ]]; then
  deny_warnings=(-D warnings)
fi

# Fails if a test was skipped. The tests of DUNLIN_DATA may be, because their files are not in the repository.
refuse_skipped_tests() {
  if grep -vw DUNLIN_DATA "$DUNLIN_LEFT_OUT"; then
    echo "these tests were skipped, which is not allowed here"
    return 1
  fi
}

list_scenarios() { "$1" sim list --json | grep -o '"name": *"[^"]*"' | cut -d'"' -f4; }
hash_traces() { "$1" sim run swarm --nodes 20 --seeds 1..10 --jobs "$2" --json | grep -o '"trace_hash": *"[^"]*"'; }

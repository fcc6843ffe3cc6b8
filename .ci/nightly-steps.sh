# The steps of `.ci/nightly`, in their order.
# shellcheck shell=bash

# Filters for the tests on real hosts that have a step of their own. `other-tests` runs all other ignored tests.
data_tests=(storage::)
port_tests=(service_network::)
route_tests=(https:: certificates:: tutorial::)
# The virtual machine cannot make the file systems of the other models.
kernel_models=(--include-ignored exact:: --skip exact::unfrozen::)
# These scenarios need six nodes, and their cost grows with the square of the size.
with_many_groups='failover-zone|failover-late-news'

# Prints the path of the release build.
build_release() { build_program dunlin --release --locked -p dunlin; }

choose_binary() {
  [ -n "${DUNLIN_BINARY:-}" ] || DUNLIN_BINARY=$(build_release)
  DUNLIN_BINARY=$(realpath -e "$DUNLIN_BINARY")
  export DUNLIN_BINARY
}

prepare_hosts() {
  install_tools
  make_images
  choose_binary
}

install_from_conda() { # program [package]
  local prefix=$PWD/target/conda-$1
  [ -x "$prefix/bin/$1" ] || micromamba create -qy -p "$prefix" -c conda-forge "${2:-$1}"
  # The folder `bin` also has the programs of its dependencies, which must not replace Debian's.
  mkdir -p "$prefix/path"
  ln -sf "../bin/$1" "$prefix/path/"
  PATH=$prefix/path:$PATH
}

# Debian 12 has only version 1.
install_docker_compose() {
  install_from_conda docker-compose
  DUNLIN_DOCKER_COMPOSE=$(command -v docker-compose)
  export DUNLIN_DOCKER_COMPOSE
}

# The tests and tools that drive real hosts mostly wait, so they come from the debug build.
run_tool() { tool=$(build_debug_program "$1") && "$tool" "${@:2}"; }
test_on_hosts() {
  RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(($(nproc) + 1))} cargo test --workspace --locked --test end_to_end -- "$@"
}

# The tests run one at a time, because a takeover loses more on a machine that another test keeps busy.
test_twin() { # filter...
  prepare_hosts
  RUST_TEST_THREADS=1 test_on_hosts --ignored --nocapture "$@"
}

test_fleet() { # option...
  install_from_debian bind9-dnsutils iproute2
  choose_binary
  run_tool fleet 200 "$@"
}

# Gives each scenario in turn a batch of seeds, until the time is up. A violation ends only its batch.
sweep() { # nodes seeds-in-a-batch scenario...
  local end=$((SECONDS + 60 * DUNLIN_MINUTES)) status=0 first seeds scenario
  (($# > 2))
  for ((first = DUNLIN_SEED; ; first += $2)); do
    seeds=$first..$((first + $2 - 1))
    # The time may not suffice for all scenarios, so each night has another order.
    for scenario in $(shuf -e "${@:3}"); do
      ((SECONDS < end)) || return $status
      echo "dunlin sim run $scenario --nodes $1 --seeds $seeds"
      "$DUNLIN_BINARY" sim run "$scenario" --nodes "$1" --seeds "$seeds" --jobs "$(nproc)" --json \
        --traces target/traces >/dev/null || { echo "FAILED: $scenario"; status=1; }
    done
  done
}

# The release build has no test faults
step_release() {
  release=$(build_release)
  if grep -aq DUNLIN_TEST_ "$release"; then
    echo "the release binary contains test faults"
    return 1
  fi
}

# The release build and a debug build simulate the same traces
step_determinism() {
  release=$(build_release)
  debug=$(build_debug_program dunlin)
  expected=$(hash_traces "$debug" 1)
  diff - <(hash_traces "$release" 1) <<<"$expected"
}

# The gate passes without a kept build or images
step_cold-gate() {
  cache=$(mktemp -d /var/tmp/dunlin-gate.XXXXXX)
  chmod 755 "$cache"
  trap 'rm -rf --one-file-system "$cache"' EXIT
  DUNLIN_GATE_CACHE=$cache .ci/run
}

# Licences and sources of the dependencies
step_licences() {
  install_from_conda cargo-deny
  cargo-deny --all-features check --config .cargo/deny.toml bans licenses sources
}

# Known vulnerabilities of the dependencies; needs to fetch RustSec's database
step_advisories() {
  install_from_conda cargo-deny
  if ! error=$(cargo-deny fetch --config .cargo/deny.toml db 2>&1); then
    echo "$error"
    [[ $error == *"failed to fetch"* ]] || return 1
    end_as_not_run "the database of advisories cannot be fetched"
  fi
  cargo-deny --all-features check --config .cargo/deny.toml advisories
}

# Lints of the release build and of the doc comments
step_lints() {
  cargo clippy --release --workspace --locked -- "${deny_warnings[@]}"
  RUSTDOCFLAGS="${deny_warnings[*]}" \
    cargo doc --workspace --no-deps --document-private-items --keep-going --locked --quiet
}

# All tests of volumes, copies, failover and backups
step_data() {
  prepare_hosts
  install_from_conda rclone
  install_from_conda minio minio-server
  DUNLIN_SYSTEMD=1 test_on_hosts --include-ignored "${data_tests[@]}" \
    --skip storage::versions:: --skip storage::refused_release:: \
    --skip storage::corpus:: --skip storage::brokers:: --skip storage::twin:: \
    --skip storage::move_in::
}

# Projects move in from a running Docker Compose, and out again; ten are from DUNLIN_DATA
step_move-in() {
  prepare_hosts
  install_docker_compose
  DUNLIN_SYSTEMD=1 test_on_hosts --include-ignored storage::move_in::
}

# A project with real databases fares as under Docker Compose, with a standby and with failover
step_twin() {
  install_docker_compose
  test_twin storage::twin:: --skip figures::
}

# Copies interrupt no call on ext4, XFS and Btrfs; the hosts need a CPU controller
step_twin-calls() { test_twin storage::twin::figures::copies_under_load; }

# MariaDB 11.8 keeps its rows in power cuts
step_twin-power-cuts() { test_twin storage::twin::figures::mariadb; }

# RabbitMQ and Mosquitto fail over with their messages
step_brokers() {
  install_tools
  choose_binary
  export DUNLIN_BROKERS_IMAGE=$PWD/target/debian-brokers.tar
  .ci/debian-apps "$DUNLIN_BROKERS_IMAGE" brokers
  DUNLIN_SYSTEMD=1 test_on_hosts --ignored storage::brokers::
}

# Power cuts under 30 Compose projects of DUNLIN_DATA; each returns if `whatif` has said so
step_corpus() {
  install_tools
  choose_binary
  test_on_hosts --ignored --nocapture storage::corpus::
}

# All tests of the service network and of ports
step_ports() {
  prepare_hosts
  install_from_conda traefik
  install_from_debian musl-tools
  DUNLIN_SYSTEMD=1 test_on_hosts --include-ignored "${port_tests[@]}"
}

# All tests of routes and certificates, and the tutorial
step_routes() {
  prepare_hosts
  install_from_debian jupyter-notebook libnss3-tools testssl.sh
  DUNLIN_SYSTEMD=1 test_on_hosts --include-ignored "${route_tests[@]}"
}

# Rented servers and a home behind NAT, as a visitor sees them and beside Docker, and their upgrade from 0.5.0
step_sites() {
  prepare_hosts
  DUNLIN_PREVIOUS_RELEASE=$(.ci/previous)
  export DUNLIN_PREVIOUS_RELEASE
  RUST_TEST_THREADS=1 test_on_hosts --ignored --nocapture sites::
}

# Each ignored test on real processes that no other step runs, such as the one with Docker Compose itself
step_other-tests() {
  prepare_hosts
  install_docker_compose

  local elsewhere=("${data_tests[@]}" "${port_tests[@]}" "${route_tests[@]}" sites:: age::aging_)
  test_on_hosts --ignored "${elsewhere[@]/#/--skip=}"
}

# Each ignored test of a package, such as the long models of cuts and copies
step_models() {
  install_tools
  install_from_conda traefik
  # The functions `act_as_...` are child processes of other tests.
  cargo test --workspace --locked --lib --bins --no-fail-fast -- --ignored --skip act_as_
  DUNLIN_MOVE_SEEDS=300 cargo test --workspace --locked --lib no_write_is_lost
}

# The tunnel and the exact model of cuts on Debian's default kernel, in a virtual machine
step_kernel() {
  .ci/kernel dunlin-tunnel --skip wireguard_go
  .ci/kernel dunlin-data "${kernel_models[@]}"
}

# The exact model of cuts on Debian's Linux 6.12
step_kernel-6.12() { DUNLIN_KERNEL=linux-image-6.12-cloud-amd64 .ci/kernel dunlin-data "${kernel_models[@]}"; }

# Agents of 0.5.0 beside this build
step_upgrade-0.5.0() {
  previous=$(.ci/previous)
  choose_binary
  run_tool upgrade "$previous" "$DUNLIN_BINARY"
}

# Data and requests while hosts go from 0.5.0 to this build
step_upgrade-data() {
  prepare_hosts
  DUNLIN_PREVIOUS_RELEASE=$(.ci/previous)
  export DUNLIN_PREVIOUS_RELEASE
  DUNLIN_SYSTEMD=1 test_on_hosts --ignored storage::versions::
}

# Hosts of 0.4.0 are refused, write nothing beside this build, and can be upgraded with all agents stopped
step_upgrade-refused() {
  prepare_hosts
  DUNLIN_REFUSED_RELEASE=$(.ci/previous 0fa1a865)
  export DUNLIN_REFUSED_RELEASE
  DUNLIN_SYSTEMD=1 test_on_hosts --ignored storage::refused_release::
}

# Power cuts and shutdowns under real applications; each returns, and no row is lost for good
step_applications() {
  prepare_hosts
  DUNLIN_SYSTEMD=1 run_tool figures 8 --only takeover --only sqlite --only wordpress --only losses --only reboot
}

# An hour of packet loss, busy processors and restarts of agents brings no takeover; runs only by name
step_endurance() {
  prepare_hosts
  run_tool figures 1 --only endurance
}

# Nothing grows on three hosts with 300 updates, 2,000 job runs and 30 reboots
step_age() {
  install_tools
  choose_binary
  DUNLIN_SYSTEMD=1 test_on_hosts --ignored --nocapture age::aging_
}

# Prints the CPU use of an idle agent with 200 containers
step_idle() {
  install_tools
  choose_binary
  run_tool figures 3 --only containers
}

# Prints the cost of each call at one and ten times the usual size, beside Docker Compose, rsync and restic
step_calls() {
  install_tools
  install_docker_compose
  choose_binary
  DUNLIN_SYSTEMD=1 run_tool figures --only commands --only data --seed "$DUNLIN_SEED"
}

# 200 real agents join, deploy, resolve, lose a fifth and heal, with few surplus claims
step_fleet() { test_fleet --logs target/nightly/fleet; }

# 200 real agents, of which a tenth crash during the deploy
step_fleet-crash() { test_fleet --crash --logs target/nightly/fleet-crash; }

# Random faults of four real hosts
step_nemesis() {
  install_tools
  choose_binary
  run_tool nemesis --seed "$DUNLIN_SEED" --rounds 1..15
}

# Faults and an operator's commands hit data with failover, under systemd
step_nemesis-data() {
  install_tools
  install_from_conda rclone
  choose_binary
  run_tool nemesis --data --seed "$DUNLIN_SEED" --rounds 1..15
}

# Simulated figures of 50 and of 1,000 nodes against the saved baselines
step_figures() {
  choose_binary
  "$DUNLIN_BINARY" sim figures --nodes 50 --baseline sim/figures.json
  "$DUNLIN_BINARY" sim figures spread deaths names names-hung --baseline sim/figures-1000.json
}

# Large failures and deploys on 1,000 nodes take no more work than sim/work-1000.json allows
step_work() {
  choose_binary
  install_from_debian jq
  for scenario in $(jq -r 'keys[]' sim/work-1000.json); do
    "$DUNLIN_BINARY" sim run "$scenario" --nodes 1000 --seed 1 --json --traces target/traces |
      jq -r --slurpfile limits sim/work-1000.json -f .ci/work.jq
  done
}

# The simulator finds each planted bug
step_planted-bugs() { cargo test --workspace --locked --lib -- --nocapture planted_bugs each_story_fails; }

# Malformed packets, queries, state files and records
step_fuzz() {
  local status=0
  for kind in wire dns disk ops; do
    run_tool fuzz "$kind" --seconds $((15 * DUNLIN_MINUTES)) --from "$DUNLIN_SEED" || status=1
  done
  return $status
}

# Generated requests to the API
step_api-fuzz() {
  choose_binary
  install_from_debian jq python3-venv
  python3 -m venv target/schemathesis
  target/schemathesis/bin/pip install --quiet schemathesis
  PATH=$PWD/target/schemathesis/bin:$PATH .ci/api-fuzz "$DUNLIN_BINARY"
}

# Simulates the scenarios of data and failover on 4 nodes
step_sweep-data() {
  choose_binary
  sweep 4 100 $(list_scenarios "$DUNLIN_BINARY" | grep -E '^(data|failover)-' | grep -vxE "$with_many_groups")
}

# Simulates the loss of hosts under random stacks, and compares each with the forecast of `whatif`
step_sweep-forecasts() {
  choose_binary
  sweep 5 100 random-stacks
}

# Simulates the first two seeds of each scenario on 20 nodes, with all assertions
step_sweep-fixed() {
  debug=$(build_debug_program dunlin)
  for scenario in $(list_scenarios "$debug"); do
    "$debug" sim run "$scenario" --nodes 20 --seeds 1..2 --jobs 2 --traces target/traces
  done
}

# Simulates random faults on 20 nodes
step_sweep-random() {
  choose_binary
  sweep 20 100 swarm
}

# Simulates each scenario on 30 nodes, and `overloaded-crashes` on 20
step_sweep-small() {
  choose_binary
  # The load of `overloaded-crashes` is just within the limit of its own 20 hosts. docs/src/design/overload.md has it.
  "$DUNLIN_BINARY" sim run overloaded-crashes --seeds "$DUNLIN_SEED..$((DUNLIN_SEED + 19))" --traces target/traces
  sweep 30 $((2 * $(nproc))) $(list_scenarios "$DUNLIN_BINARY" | grep -vx overloaded-crashes)
}

# Simulates scenarios on 500 nodes
step_sweep-large() {
  choose_binary
  # `swarm` and `random-stacks` generate only small clusters. Pings alone swamp so many hosts of `overloaded-crashes`.
  # `dead-engine` and `full-disk` update a global service one host at a time, and 100 hosts do not settle in time.
  local left_out="swarm|random-stacks|overloaded-crashes|dead-engine|full-disk|$with_many_groups"
  sweep 500 "$(nproc)" $(list_scenarios "$DUNLIN_BINARY" | grep -vxE "$left_out")
}

# Simulates 200 nodes with 400 armed groups that lose a zone
step_zone-loss() {
  choose_binary
  "$DUNLIN_BINARY" sim run failover-zone --nodes 200 --seed "$DUNLIN_SEED" --traces target/traces
}

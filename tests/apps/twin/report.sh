# The entry point of each service: report.sh SERVICE COMMAND...
# Connects descriptor 3 to the test on the site's laptop. `tests/tests/storage/twin/reports.rs` has the protocol.
network="there at the start"
until exec 3<>/dev/tcp/10.79.0.100/9000; do
  network=late
  sleep 0.1
done
printf '%s\n' "$1" "network: $network" "version: $VERSION" >&3
exec "${@:2}"

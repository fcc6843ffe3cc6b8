# The server of `vpn` stands for its tunnel.
x-probe: &probe
  image: twin-small:${VERSION}
  entrypoint: [bash, /report.sh]
  restart: always

services:
  vpn:
    <<: *probe
    command: [vpn, probe, "(sleep 5; serve) &"]
    healthcheck: {test: "wget -qO /dev/null 127.0.0.1:8000/hostname", interval: 1s, start_period: 1m}
  loader:
    <<: *probe
    command: [loader, probe, fetch 127.0.0.1]
    network_mode: service:vpn
    depends_on: {vpn: {condition: service_healthy}}

name: failover-zone
about: each host has two armed groups; the zone of the first hosts, and so of most first voters, loses power
hosts: 10
start: running
zones: {count: 3, latency: metro}
nodes:
  - {count: 4, zone: a}
  - {count: 4, zone: b}
  - {count: 4, zone: c}
services:
  - name: db
    stacks: 2/host
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 1s, fail-over: [0]}
  - {at: 60s, crash-hosts: zone-a}
  - {at: 85s, restart: kept-disk}
settle: 60s
limits: {outages: 0, failover: 20s}
end: 146s

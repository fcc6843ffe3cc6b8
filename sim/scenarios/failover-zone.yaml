name: failover-zone
about: each host has two armed groups; the zone that had most of the first voters loses power
hosts: 10
start: running
zones: {count: 3, latency: metro}
nodes:
  - {count: 3, zone: a}
  - {count: 2, zone: b}
  - {count: 1, zone: c}
  - {count: 1, zone: a}
  - {count: 2, zone: b}
  - {count: 3, zone: c}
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

name: zone-outage
about: one of three zones loses power and returns, then another is partitioned; the other two take over each time
hosts: 20
start: running
zones: {count: 3, latency: metro}
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 20s, crash-hosts: zone-a}
  - {at: 50s, restart: kept-disk}
  - {at: 65s, partition: zone-b}
  - {at: 80s, scale: {service: web, replicas: 1/host}}
  - {at: 95s, heal: }
settle: 45s
end: 150s

name: conflicting-writes
about: operators write the same stack at different nodes at the same time while agents crash and restart
hosts: 20
skew: 500ms
network: {latency: metro, loss: 1%}
services:
  - {name: web, replicas: 40, cpu-milli: 100, memory: 64MiB}
  - {name: db, replicas: 3, cpu-milli: 500, memory: 512MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, conflict: 4}
  - {at: 23s, conflict: 3}
  - {at: 25s, crash-agents: 2}
  - {at: 26s, restart: kept-disk}
  - {at: 30s, conflict: 2}
  - {at: 35s, scale: {service: web, replicas: 20}}
settle: 60s
end: 100s

name: agent-restarts
about: agents crash and restart within the restart window; no workload may be affected
hosts: 20
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, crash-agents: 3}
  - {at: 20500ms, restart: kept-disk}
  - {at: 26s, crash-agents: 5}
  - {at: 26500ms, restart: kept-disk}
  - {at: 32s, crash-agents: 100%}
  - {at: 32500ms, restart: kept-disk}
settle: 30s
limits: {surplus-moves: 0, abandoned: 0, outages: 0, duplicate: 0s}
end: 65s

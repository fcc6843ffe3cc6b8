name: flapping-joiner
about: a host crashes and restarts repeatedly; it does not rebalance replicas that its next crash would lose
hosts: 20
start: running
rebalance: 60
services:
  - {name: web, replicas: 6/host, cpu-milli: 400, memory: 800MiB, ready: 100ms}
timeline:
  - {at: 5s, crash-hosts: [3]}
  - {at: 15s, restart: {disk: kept-disk, hosts: [3]}}
  - {at: 35s, crash-hosts: [3]}
  - {at: 45s, restart: {disk: kept-disk, hosts: [3]}}
  - {at: 90s, crash-hosts: [3]}
  - {at: 100s, restart: {disk: kept-disk, hosts: [3]}}
settle: 60s
limits: {surplus-moves: 0, shares: 0, abandoned: 0, outages: 0, gaps: 0, false-positives: 0}
end: 190s

name: newcomer
about: a host joins a cluster that is 75 % full, and later one is undrained; each gets its share without an outage
hosts: 20
start: running
rebalance: 20
services:
  - {name: web, replicas: 13/host, cpu-milli: 400, memory: 800MiB, ready: 100ms}
  - {name: db, replicas: 1/host, cpu-milli: 800, memory: 1600MiB, ready: 4s, stop: 500ms}
timeline:
  - {at: 5s, crash-hosts: [3]}
  - {at: 20s, restart: {disk: lost-disk, hosts: [3]}}
  - {at: 120s, drain: [1]}
  - {at: 150s, undrain: [1]}
settle: 100s
# Two hosts that take over at the same time may both claim a replica, and one yields. That is rare twice in one run.
limits: {early-signals: 0, surplus-moves: 2, abandoned: 0, outages: 0, drain-losses: 0, hurried: 0, unshared: 0, gaps: 0, false-positives: 0, duplicate: 8s}
end: 260s

name: drain
about: a fifth of the hosts is drained, one with a deadline; each replica moves once and is ready before it stops
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 15s, drain: 3}
  - {at: 30s, drain: {hosts: 1, deadline: 60s}}
  - {at: 80s, undrain: 1}
settle: 5s
# Nodes hear of the three drains one by one, so two may claim a replica at the same time. One of them yields.
limits: {early-signals: 0, surplus-moves: 2, abandoned: 0, outages: 0, drain-losses: 0, false-positives: 0, duplicate: 2s}
end: 100s

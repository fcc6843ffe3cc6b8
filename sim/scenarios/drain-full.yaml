name: drain-full
about: hosts are drained while no other host has room; their replicas stay until the deadline and then wait
hosts: 20
start: running
capacity: {cpu-milli: 4000, memory: 8192MiB}
services:
  - {name: web, replicas: 1/host, cpu-milli: 3000, memory: 64MiB, ready: 100ms}
timeline:
  - {at: 15s, drain: {hosts: 2, deadline: 30s}}
settle: 10s
limits: {early-signals: 0, surplus-moves: 0, false-positives: 0}
end: 60s

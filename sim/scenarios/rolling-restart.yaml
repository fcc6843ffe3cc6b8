name: rolling-restart
about: every agent is restarted in turn, as in a package upgrade; no workload moves, stops or runs twice
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 15s, roll: {hosts: 100%, within: 60s, down: 500ms}}
settle: 20s
limits: {surplus-moves: 0, abandoned: 0, outages: 0, duplicate: 0s, false-positives: 0}
end: 100s

name: mass-deploy
about: many replicas are deployed at once to an established cluster; each must start exactly once
hosts: 20
start: joined
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 12s, deploy: }
settle: 30s
limits: {surplus-moves: 0, abandoned: 0, false-positives: 0}
end: 60s

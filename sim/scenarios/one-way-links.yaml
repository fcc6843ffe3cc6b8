name: one-way-links
about: links between healthy hosts fail in one direction, for a minute and then repeatedly; no node is marked down
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 20s, half-sever: 100%}
  - {at: 80s, heal: }
  - {at: 100s, half-sever: 100%}
  - {at: 120s, heal: }
  - {at: 140s, half-sever: 100%}
  - {at: 160s, heal: }
settle: 30s
limits: {false-positives: 0, renewals: 0, surplus-moves: 0}
end: 200s

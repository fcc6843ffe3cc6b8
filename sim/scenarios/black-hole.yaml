name: black-hole
about: pairs of healthy hosts cannot reach each other, for a minute and then repeatedly; no node is marked down
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 20s, sever: 100%}
  - {at: 80s, heal: }
  - {at: 100s, sever: 100%}
  - {at: 120s, heal: }
  - {at: 140s, sever: 100%}
  - {at: 160s, heal: }
settle: 30s
limits: {false-positives: 0, renewals: 0, surplus-moves: 0}
end: 200s

name: poison
about: a deploy that makes agents panic reaches two nodes first; they ignore it, and no other node acts on it
hosts: 20
services:
  - {name: web, replicas: 1/host, cpu-milli: 200, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, poison: {at: [3], place: act, first: 2}}
  - {at: 30s, crash-hosts: 1}
settle: 60s
limits: {left-out: 2}
end: 120s
faults-may-miss: true

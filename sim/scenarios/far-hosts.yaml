name: far-hosts
about: one host in ten is behind a satellite link, with 600 ms for a round trip; nothing fails
hosts: 30
start: running
zones: {count: 2, latency: [300ms]}
nodes: [{count: 1, zone: b}, {count: 9, zone: a}]
services:
  - {name: web, replicas: 1/host}
timeline: []
settle: 60s
# A far host is suspect a few times, until the others have learnt its distance.
limits: {false-positives: 0, false-suspicions: 20/host, surplus-moves: 0}
end: 200s

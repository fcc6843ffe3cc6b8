name: one-way
about: some hosts cannot send, then others cannot receive; only those hosts are marked down
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 20s, mute: 10%}
  - {at: 60s, heal: }
  - {at: 90s, deafen: 10%}
  - {at: 130s, heal: }
settle: 60s
# A node that was marked down renews its identity. Each fault affects a tenth of the hosts, and at least one.
limits: {false-positives: 0, renewals: 40%}
end: 200s

name: flip-flop
about: two hosts are cut off and return every 20 s; no other node is marked down or has to renew its identity
hosts: 20
start: running
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 20s, flip-flop: {hosts: 2, on: 20s, off: 20s, times: 4}}
settle: 60s
limits: {false-positives: 0, renewals: 10}
end: 240s

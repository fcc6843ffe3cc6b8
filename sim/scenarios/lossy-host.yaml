name: lossy-host
about: one host loses 80 % of its packets; it marks no other node down
hosts: 20
start: running
network: {latency: metro}
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 20s, lossy: {hosts: 1, loss: 80%}}
  - {at: 200s, heal: }
settle: 60s
limits: {false-positives: 0}
end: 270s

name: lossy
about: 10 % of all packets are lost, and some are duplicated or reordered; no healthy node may be marked down
hosts: 20
network: {latency: metro, jitter: 2ms, loss: 10%, duplicate: 1%, reorder: 5%}
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 25s, scale: {service: web, replicas: 3/host}}
  - {at: 40s, kill-processes: 3}
settle: 60s
limits: {false-positives: 0, renewals: 0}
end: 110s

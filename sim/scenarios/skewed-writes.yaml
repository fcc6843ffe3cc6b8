name: skewed-writes
about: clocks are off by up to a minute, and writes come seconds apart at different nodes; the last write wins
hosts: 20
skew: 60s
network: {latency: metro}
services:
  - {name: web, replicas: 20, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 18s, scale: {service: web, replicas: 40}}
  - {at: 24s, deploy: }
  - {at: 30s, scale: {service: web, replicas: 20}}
  - {at: 36s, deploy: }
  - {at: 42s, scale: {service: web, replicas: 40}}
settle: 45s
end: 90s

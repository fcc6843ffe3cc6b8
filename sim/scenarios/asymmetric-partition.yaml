name: asymmetric-partition
about: some hosts cannot send, then some cannot receive, then single pairs cannot reach each other
hosts: 20
start: running
# A deaf node keeps the scaling to itself until the heal. The last deploy then replaces all 40 replicas, not 20.
services:
  - {name: web, replicas: 40, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 2}}
timeline:
  - {at: 20s, mute: 20%}
  - {at: 30s, deploy: }
  - {at: 45s, heal: }
  - {at: 50s, deafen: 20%}
  - {at: 60s, scale: {service: web, replicas: 20}}
  - {at: 75s, heal: }
  - {at: 80s, sever: 100%}
  - {at: 85s, deploy: }
  - {at: 100s, heal: }
settle: 40s
end: 150s

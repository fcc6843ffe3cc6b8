name: dead-engine
about: container engines stop, some for good; every node says so, and replicas without data move elsewhere
hosts: 10
start: joined
service-network: {}
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: lock, replicas: 1/host, partition: majority, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 0}}
  - {name: each, spec: {"mode": "Global"}}
  - name: db
    replicas: 1
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 11s, deploy: }
  # These engines restart in time.
  - {at: 40s, stop-engines: 30%}
  - {at: 55s, start-engines: 100%}
  - {at: 60s, stop-engines: 40%}
  - {at: 70s, crash-agents: 30%}
  - {at: 71s, restart: kept-disk}
  - {at: 140s, deploy: }
settle: 100s
end: 250s

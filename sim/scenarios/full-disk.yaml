name: full-disk
about: disks fill up, some for good; no agent exits, every node says so, and replicas without data move elsewhere
hosts: 10
start: joined
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: lock, replicas: 1/host, partition: majority, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 0}}
  - {name: each, spec: {"mode": "Global"}}
  - name: db
    replicas: 1
    spec: {"constraints": [{"attribute": "volume._data", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 11s, deploy: }
  - {at: 40s, fill-disks: 40%}
  - {at: 41s, deploy: }
  - {at: 110s, free-disks: 100%}
  - {at: 140s, fill-disks: 2}
  - {at: 150s, crash-agents: 50%}
  - {at: 151s, restart: kept-disk}
  - {at: 220s, deploy: }
settle: 100s
end: 330s

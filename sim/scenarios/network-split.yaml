name: network-split
about: the service network is turned on during a split, both sides claim the same subnets and virtual addresses, then the split heals
hosts: 20
start: running
service-network: {hosts: 0, others-from: 20s, subnets: 1/host, networks: {front: [web, api], back: [api, db]}}
services:
  - {name: web, replicas: 1/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: api, replicas: 50%, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: db, replicas: 2, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 5s, partition: 50%}
  - {at: 25s, roll: {hosts: 100%, within: 10s, down: 500ms}}
  - {at: 60s, heal: }
settle: 60s
end: 130s

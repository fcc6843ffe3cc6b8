name: network-joins
about: all hosts join at the same moment and claim subnets of a pool that is hardly large enough
hosts: 20
start:
  cold: {within: 100ms}
service-network: {subnets: 1/host, networks: {front: [web, api], back: [api, db]}}
services:
  - {name: web, replicas: 1/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: api, replicas: 50%, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: db, replicas: 2, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 3s, deploy: }
  - {at: 20s, crash-hosts: 1}
  - {at: 35s, restart: kept-disk}
settle: 30s
end: 70s

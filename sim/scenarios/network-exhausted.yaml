name: network-exhausted
about: the pool has four subnets, so the containers of all further hosts run outside the service network
hosts: 20
service-network: {subnets: 4, networks: {front: [web, api], back: [api, db]}}
services:
  - {name: web, replicas: 1/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: api, replicas: 50%, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: db, replicas: 2, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 5s, deploy: }
  - {at: 20s, deploy: }
settle: 30s
end: 55s

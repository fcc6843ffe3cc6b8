name: network-large
about: all hosts of a cluster claim subnets of the default pool at once, then a stack is deployed; meant for a thousand nodes
hosts: 100
start: joined
service-network: {networks: {front: [web, api], back: [api, db]}}
services:
  - {name: web, replicas: 1/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: api, replicas: 50%, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: db, replicas: 2, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 5s, deploy: }
settle: 15s
end: 21s

name: network-upgrade
about: half of a running cluster has the service network, a deploy rolls through it, then the other half gets the network too
hosts: 20
start: running
service-network: {hosts: 50%, others-from: 30s, networks: {front: [web, api], back: [api, db]}}
services:
  - {name: web, replicas: 1/host, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: api, replicas: 50%, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 50%}}
  - {name: db, replicas: 2, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 10s, deploy: }
  - {at: 30s, roll: {hosts: 100%, within: 20s, down: 500ms}}
settle: 30s
end: 85s

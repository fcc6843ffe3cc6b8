name: tight
about: a completely full cluster loses hosts and rolls out a new revision; no node exceeds its capacity
hosts: 20
capacity: {cpu-milli: 1300, memory: 4GiB}
services:
  - {name: web, replicas: 3/host, cpu-milli: 400, memory: 64MiB, stop: 300ms, rollout: {parallelism: 20%}}
timeline:
  - {at: 12s, deploy: }
  - {at: 25s, crash-hosts: 3}
  - {at: 32s, deploy: }
  - {at: 70s, restart: kept-disk}
settle: 60s
end: 135s

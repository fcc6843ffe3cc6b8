name: rolling-upgrade
about: every agent is upgraded to the next wire version and downgraded again, during deploys and faults
hosts: 20
start: running
skew: 200ms
network: {latency: metro, loss: 1%}
services:
  - {name: web, replicas: 40, cpu-milli: 200, memory: 64MiB, ready: 100ms}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 10s, roll: {hosts: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9], within: 20s, down: 500ms, version: next}}
  - {at: 12s, deploy: {at: [15]}}
  - {at: 25s, deploy: {at: [0]}}
  # Rejected: this node does not understand all fields of the service.
  - {at: 30s, scale: {service: db, replicas: 4, at: [15]}}
  # All upgraded hosts fail permanently. Only nodes of the current version remain, and they restart from their disks.
  - {at: 40s, crash-hosts: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]}
  - {at: 46s, crash-agents: [10, 11, 12, 13, 14, 15, 16, 17, 18, 19]}
  - {at: 47s, restart: {disk: kept-disk, hosts: [10, 11, 12, 13, 14, 15, 16, 17, 18, 19]}}
  - {at: 55s, restart: {disk: lost-disk, hosts: [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]}}
  - {at: 65s, deploy: {at: [1]}}
  - {at: 67s, roll: {hosts: 100%, within: 30s, down: 500ms, version: next}}
  - {at: 75s, partition: 30%}
  - {at: 85s, heal: }
  - {at: 100s, deploy: }
  - {at: 101s, scale: {service: db, replicas: 5}}
  - {at: 105s, crash-hosts: 2}
  # Downgrade: the stack keeps running on nodes that do not understand all of its fields.
  - {at: 110s, roll: {hosts: 100%, within: 30s, down: 500ms, version: current}}
  - {at: 120s, lossy: {hosts: 20%, loss: 50%}}
  - {at: 135s, heal: }
  - {at: 150s, crash-agents: 100%}
  - {at: 151s, restart: kept-disk}
  - {at: 160s, kill-processes: 3}
  - {at: 165s, roll: {hosts: 50%, within: 20s, down: 500ms, version: next}}
  - {at: 190s, deploy: }
settle: 110s
end: 320s

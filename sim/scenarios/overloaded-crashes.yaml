name: overloaded-crashes
about: hosts crash while all are overloaded, deploy a service and scale it; only the crashed ones count as down
hosts: 20
start: joined
# Each host merges all claims, so the number of replicas sets its load. 200 are beyond the limit in overload.md.
services:
  - {name: web, replicas: 100, cpu-milli: 10, memory: 16MiB}
timeline:
  - {at: 10s, slow: {hosts: 100%, times: 3000}}
  - {at: 10s, slow-disks: {hosts: 100%, by: 500ms}}
  - {at: 12s, deploy: }
  - {at: 16s, crash-hosts: 5%}
  - {at: 20s, scale: {service: web, replicas: 140}}
  - {at: 25s, crash-hosts: 5%}
settle: 150s
limits: {surplus-moves: 14, false-positives: 0}
end: 200s

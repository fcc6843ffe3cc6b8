name: overloaded-disks
about: a deploy to hosts whose disks all take 2 s per fsync, as SD cards do; few replicas start twice
hosts: 30
start: joined
services:
  - {name: web, replicas: 5/host, cpu-milli: 10, memory: 16MiB}
timeline:
  - {at: 10s, slow-disks: {hosts: 100%, by: 2s}}
  - {at: 12s, deploy: }
settle: 60s
limits: {surplus-moves: 50%, false-positives: 0}
end: 110s

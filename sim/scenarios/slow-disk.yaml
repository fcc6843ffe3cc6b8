name: slow-disk
about: three hosts' disks take 45 s per fsync; the next nodes on the ladder claim their replicas in time
hosts: 20
services:
  - {name: web, replicas: 3/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, slow-disks: {hosts: [1, 2, 3], by: 45s}}
  - {at: 13s, deploy: {at: [0]}}
settle: 35s
end: 140s

name: squeeze
about: waiting replicas start once capacity is free, and not while the replicas that held it are still stopping
hosts: 20
capacity: {cpu-milli: 1300, memory: 4GiB}
services:
  - {name: old, replicas: 3/host, cpu-milli: 400, memory: 64MiB, stop: 3s}
  - {name: new, replicas: 2/host, cpu-milli: 400, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, scale: {service: old, replicas: 1/host}}
settle: 40s
end: 65s

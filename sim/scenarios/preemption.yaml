name: preemption
about: high-priority replicas exceed the free capacity; they preempt others, which move where they fit or wait
hosts: 20
start: running
capacity: {cpu-milli: 4000, memory: 8192MiB}
services:
  - {name: bulk, replicas: 3/host, cpu-milli: 1000, memory: 64MiB, stop: 2s}
  - {name: web, replicas: 2, priority: 10, cpu-milli: 3000, memory: 64MiB, ready: 100ms}
timeline:
  - {at: 15s, scale: {service: web, replicas: 6}}
  - {at: 35s, scale: {service: web, replicas: 10}}
  - {at: 55s, crash-hosts: 1}
settle: 30s
limits: {false-positives: 0}
end: 100s

name: crowded-starts
about: one start in three fails and each host fits one replica; refusals expire and every replica finds a host
hosts: 20
capacity: {cpu-milli: 1000, memory: 4GiB}
# The last replica has only one host left, where it may fail repeatedly by chance. `settle` allows ten attempts.
services:
  - {name: web, replicas: 1/host, cpu-milli: 900, memory: 64MiB, fail-one-in: 3}
timeline:
  - {at: 12s, deploy: }
settle: 3985s
end: 4000s

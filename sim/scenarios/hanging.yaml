name: hanging
about: processes hang and drivers lose commands; both are detected and retried
hosts: 20
services:
  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB}
  - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, ready: 300ms}
timeline:
  - {at: 12s, deploy: }
  - {at: 20s, hang-processes: 6}
  - {at: 60s, lose-commands: {hosts: 25%, time: 10s}}
  - {at: 62s, scale: {service: web, replicas: 1/host}}
  - {at: 66s, kill-processes: 5}
settle: 80s
end: 165s

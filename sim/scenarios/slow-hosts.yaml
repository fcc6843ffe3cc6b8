name: slow-hosts
about: some hosts are slow, pause for seconds or have hanging drivers; the delayed work is done exactly once
hosts: 20
start: running
services:
  - {name: web, replicas: 40, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 15s, slow: {hosts: 20%, times: 300}}
  - {at: 20s, deploy: }
  - {at: 40s, pause: {hosts: 20%, time: 4s}}
  - {at: 41s, scale: {service: web, replicas: 20}}
  - {at: 55s, hang-drivers: {hosts: 20%, time: 15s}}
  - {at: 56s, deploy: }
  - {at: 75s, pause: {hosts: 10%, time: 20s}}
  - {at: 95s, slow: {hosts: 100%, times: 1}}
settle: 50s
end: 150s

name: year-of-churn
about: stacks and jobs come and go and hosts are reinstalled repeatedly; no records of deleted things remain
hosts: 8
forget: 1200s
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
  - {name: db, replicas: 3, cpu-milli: 500, memory: 512MiB}
  - {name: sum, replicas: 1/host, finish-after: 4s, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 400s, crash-hosts: 2}
  - {at: 460s, scale: {service: db, replicas: 5}}
  - {at: 500s, restart: lost-disk}
  - {at: 1000s, remove: }
  - {at: 1400s, deploy: }
  - {at: 2000s, crash-hosts: 1}
  - {at: 2100s, restart: lost-disk}
  - {at: 2600s, remove: }
  - {at: 3612s, deploy: }
  - {at: 4000s, crash-hosts: 2}
  - {at: 4060s, scale: {service: db, replicas: 5}}
  - {at: 4100s, restart: lost-disk}
  - {at: 4600s, remove: }
  - {at: 5000s, deploy: }
  - {at: 5600s, crash-hosts: 1}
  - {at: 5700s, restart: lost-disk}
  - {at: 6200s, remove: }
  - {at: 6800s, deploy: }
  - {at: 6900s, remove: }
settle: 7000s
limits: {remains: 0}
end: 14000s

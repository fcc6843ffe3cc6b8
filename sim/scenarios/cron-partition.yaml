name: cron-partition
about: cron runs are due during a partition and may run on both sides; after the heal, each runs only once
hosts: 10
skew: 400ms
services:
  - {name: tidy, replicas: 2, finish-after: 10s, schedule: {cron: "* * * * *"}}
  - {name: long, replicas: 1, finish-after: 90s, schedule: {cron: "* * * * *", overlap: forbid}}
  - {name: newest, replicas: 1, finish-after: 30s, schedule: {cron: "*/2 * * * *", overlap: replace, history: 1}}
  - {name: web, replicas: 6}
timeline:
  - {at: 10s, deploy: }
  - {at: 50s, partition: 4}
  - {at: 200s, heal: }
  - {at: 290s, partition: 5}
  - {at: 310s, crash-hosts: 1}
  - {at: 420s, heal: }
  - {at: 430s, restart: kept-disk}
settle: 240s
limits: {lost-runs: 0}
end: 800s

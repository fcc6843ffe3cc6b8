name: year-off
about: a cluster is off for a year; the first host to boot has a disk from before a removal that all others forgot
hosts: 6
services:
  - {name: web, replicas: 2/host, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 60s, save-disks: [0]}
  - {at: 90s, remove: }
  - {at: 9000s, crash-hosts: 100%}
  - {at: 31545000s, restart: {disk: old-disk, hosts: [0]}}
  - {at: 31546200s, restart: kept-disk}
settle: 60s
end: 31546270s

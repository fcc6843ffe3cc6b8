name: autoscale-noise
about: a steady load with noise hardly changes the size, through a partition and the loss of each zone with its deciders
hosts: 9
start: running
zones: {count: 3, latency: metro}
compose:
  text: |
    services:
      web:
        image: web
        deploy: {replicas: 10}
        x-dunlin: {http: {host: web.lan, port: 80}, autoscale: {min: 2, max: 30, requests: 50}}
      worker:
        image: worker
        deploy: {replicas: 6, resources: {reservations: {cpus: "0.5"}}}
        x-dunlin: {autoscale: {max: 30, cpu: 60%}}
load:
  - {service: web, noise: 20%, requests: [{at: 0s, total: 500}, {at: 3600s, total: 500}]}
  - {service: worker, noise: 20%, cpu-milli: [{at: 0s, total: 1800}, {at: 3600s, total: 1800}]}
timeline:
  - {at: 400s, partition: zone-a}
  - {at: 1200s, heal: }
  - {at: 1600s, crash-hosts: zone-a}
  - {at: 2000s, restart: kept-disk}
  - {at: 2101s, crash-hosts: zone-b}
  - {at: 2500s, restart: kept-disk}
  - {at: 2604s, crash-hosts: zone-c}
  - {at: 3000s, restart: kept-disk}
limits: {resizes: 2}
settle: 45s
end: 3650s

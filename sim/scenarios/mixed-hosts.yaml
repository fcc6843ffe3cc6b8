name: mixed-hosts
about: mixed hosts run a Compose file with constraints; one of three zones fails, and every service stays available
hosts: 21
start: joined
zones: {count: 3, latency: metro}
nodes:
  - {count: 3, cpu-milli: 8000, memory: 16GiB, labels: {disk: ssd}}
  - {count: 3, cpu-milli: 2000, memory: 4GiB}
  - {count: 3, cpu-milli: 4000, memory: 8GiB, labels: {disk: ssd}}
compose:
  text: |
    services:
      web:
        image: shop/web
        ports: ["80"]
        healthcheck: {test: ["CMD", "check"], interval: 1s}
        deploy:
          replicas: 6
          placement: {preferences: [{spread: node.labels.zone}]}
          resources: {reservations: {cpus: "0.5", memory: 256M}}
      db:
        image: shop/db
        ports: ["5432:5432"]
        deploy:
          replicas: 3
          placement:
            constraints: [node.labels.disk == ssd]
            preferences: [{spread: node.labels.zone}]
            max_replicas_per_node: 1
          resources: {reservations: {cpus: "1", memory: 1G}}
      logs:
        image: shop/logs
        deploy: {mode: global}
  processes:
    web: {start: 200ms, ready: 500ms}
    db: {start: 500ms, stop: 1s}
timeline:
  - {at: 3s, deploy: }
  - {at: 25s, crash-hosts: zone-b}
  - {at: 50s, restart: kept-disk}
  - {at: 65s, drain: 1}
  - {at: 80s, undrain: 100%}
settle: 30s
limits: {dark: 0s, failover: 15s}
end: 120s

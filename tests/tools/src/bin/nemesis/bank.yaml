name: bank
x-shared: &shared {type: bind, source: /shared, target: /shared, read_only: true, x-dunlin: {shared: true}}
x-store: &store
  image: localhost/app:1
  environment: [VERSION]
  deploy: {replicas: 1}
services:
  web:
    image: localhost/app:1
    environment: [VERSION]
    deploy: {replicas: "${REPLICAS}", update_config: {order: start-first, failure_action: continue}}
  client:
    image: localhost/app:1
    command: [web, volume, folder, unnamed, file]
    volumes: [*shared]
    deploy: {mode: global}
  volume: {<<: *store, volumes: [*shared, "data:/data"]}
  folder: {<<: *store, volumes: [*shared, "./data:/data"]}
  unnamed: {<<: *store, volumes: [*shared], image: "localhost/app-with-volume:1"}
  file: {<<: *store, volumes: [*shared, "./rows:/data/rows"]}
volumes:
  data:

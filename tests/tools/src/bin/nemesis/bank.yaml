name: bank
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
    volumes: ["/shared:/shared:ro"]
    deploy: {mode: global}
  volume: {<<: *store, volumes: ["/shared:/shared:ro", "data:/data"]}
  folder: {<<: *store, volumes: ["/shared:/shared:ro", "./data:/data"]}
  unnamed: {<<: *store, volumes: ["/shared:/shared:ro"], image: "localhost/app-with-volume:1"}
  file: {<<: *store, volumes: ["/shared:/shared:ro", "./rows:/data/rows"]}
volumes:
  data:

name: shop
x-shared: &shared {type: bind, source: /shared, target: /shared, read_only: true, x-dunlin: {shared: true}}
services:
  web:
    image: localhost/app:1
    environment: [VERSION]
    ports: ["80"]
    deploy: {replicas: "${REPLICAS}"}
  client:
    image: localhost/app:1
    command: [web]
    volumes: [*shared]
    deploy: {mode: global}
  leader:
    image: localhost/app:1
    environment: [VERSION]
    volumes: [*shared]
    stop_grace_period: 3s
    x-dunlin: {partition: majority}

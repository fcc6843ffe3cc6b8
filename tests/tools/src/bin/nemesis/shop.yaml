name: shop
services:
  web:
    image: localhost/app:1
    environment: [VERSION]
    ports: ["80"]
    deploy: {replicas: "${REPLICAS}"}
  client:
    image: localhost/app:1
    command: [web]
    volumes: ["/shared:/shared:ro"]
    deploy: {mode: global}
  leader:
    image: localhost/app:1
    environment: [VERSION]
    volumes: ["/shared:/shared:ro"]
    stop_grace_period: 3s
    x-dunlin: {partition: majority}

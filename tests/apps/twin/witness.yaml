services:
  witness:
    image: twin-small:${VERSION}
    command: bash /report.sh witness witness ${STOP_SECONDS}
    restart: always
    stop_grace_period: 30s
    volumes: ["./report.sh:/report.sh:ro", "./busy:/busy", "./idle:/idle"]
    ports: ["8080:80"]

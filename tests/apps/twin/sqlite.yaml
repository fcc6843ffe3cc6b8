services:
  sqlite:
    image: twin-small:${VERSION}
    command: bash /report.sh sqlite bash /database.sh sqlite /data/rows.db
    restart: always
    stop_grace_period: 30s
    volumes: ["./report.sh:/report.sh:ro", "./database.sh:/database.sh:ro", "./sqlite:/data"]

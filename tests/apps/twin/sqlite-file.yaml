services:
  sqlite-file:
    image: twin-small:${VERSION}
    command: bash /report.sh sqlite-file bash /database.sh sqlite /app/rows.db
    restart: always
    stop_grace_period: 30s
    volumes: ["./report.sh:/report.sh:ro", "./database.sh:/database.sh:ro", "./rows.db:/app/rows.db"]

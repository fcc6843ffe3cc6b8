services:
  postgres:
    image: twin-postgres:${VERSION}
    command: bash /report.sh postgres bash /database.sh postgres
    restart: always
    stop_grace_period: 30s
    volumes: ["./report.sh:/report.sh:ro", "./database.sh:/database.sh:ro", "postgres:/var/lib/postgresql"]
    user: postgres
volumes: {postgres: {}}

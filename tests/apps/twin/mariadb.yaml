services:
  mariadb:
    image: twin-mariadb:${VERSION}
    command: bash /report.sh mariadb bash /database.sh mariadb
    restart: always
    stop_grace_period: 30s
    volumes: ["./report.sh:/report.sh:ro", "./database.sh:/database.sh:ro", "mariadb:/var/lib/mysql"]
volumes: {mariadb: {}}

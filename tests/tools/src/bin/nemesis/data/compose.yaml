# For each number that a client sends, the writer syncs the row RUN.NUMBER to each mount, and replies `RUN MOUNT...`.
# It mounts no share, because it would then be frozen instead of fenced.
services:
  migrate:
    image: busybox
    command: touch /db/schema
    restart: "no"
    volumes: ["db:/db"]
  writer:
    image: busybox
    depends_on: {migrate: {condition: service_completed_successfully}}
    command:
      - sh
      - -c
      - |
        trap exit TERM
        cd /data
        export run=$$(head -c 8 /proc/sys/kernel/random/uuid)
        nc -ll -p 8080 -e sh -c '
          while read -r number; do
            synced=
            for mount in *; do
              echo $$run.$$number >>$$mount/rows && sync $$mount/rows $$mount && synced="$$synced $$mount"
            done
            echo $$run $$synced
          done' &
        # These writes need no client, and so go on behind a fence.
        while sleep 0.5; do echo $$run >>db/ticks; done
    # A cluster port would keep clients from a paused replica, and so hide a leak in its fence.
    ports: [{target: 8080, published: 8080, mode: host}]
    volumes:
      - db:/data/db
      - ./files:/data/files
      - extra:/data/extra
volumes: {db: {}, extra: {}}

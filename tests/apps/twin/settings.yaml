# A service with many settings, of which three come from the shell.
services:
  vault:
    image: twin-small:${VERSION}
    entrypoint: [bash, /report.sh]
    command: [vault, probe, witness, serve, show /data/secret /users, "report realm ${REALM:-open}"]
    environment: [PASSWORD]
    ports: ["${BIND:-0.0.0.0}:8081:8000"]
    restart: unless-stopped
    user: "12:34"
    group_add: ["56"]
    working_dir: /data
    cap_drop: [NET_RAW, MKNOD]
    security_opt: ["no-new-privileges:true"]
    ulimits: {nofile: {soft: 500, hard: 600}}
    oom_score_adj: 100
    mem_limit: 200m
    tmpfs: [/scratch]
    volumes: ["./data:/data", "./users:/users:ro"]

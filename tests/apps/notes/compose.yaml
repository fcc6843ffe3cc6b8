# Flask with SQLite. `.ci/debian-apps FILE.tar` makes the image.
services:
  app:
    image: debian-apps
    command: [python3, /app.py]
    stop_signal: SIGINT
    ports: ['8080:5000']
    volumes: ['./app.py:/app.py:ro', 'db:/data']
volumes: {db: }

# RabbitMQ and Mosquitto. `.ci/debian-apps FILE.tar brokers` makes the image.
services:
  # It has no `hostname`, and finds its files by the name that its container gets.
  rabbitmq:
    image: debian-brokers
    user: rabbitmq
    working_dir: /var/lib/rabbitmq
    environment: {HOME: /var/lib/rabbitmq, LANG: C.UTF-8, RABBITMQ_LOGS: "-", ERL_MAX_PORTS: "4096"}
    command: [/usr/lib/rabbitmq/bin/rabbitmq-server]
    volumes: ["rabbitmq:/var/lib/rabbitmq"]
    healthcheck: {test: [CMD, amqp-declare-queue, -q, health], interval: 2s, start_period: 3m}

  mosquitto:
    image: debian-brokers
    user: mosquitto
    working_dir: /var/lib/mosquitto
    command:
      - sh
      - -ec
      - |
        printf 'listener 1883\nallow_anonymous true\npersistence true\nautosave_interval 1\n' >/tmp/mosquitto.conf
        exec /usr/sbin/mosquitto -c /tmp/mosquitto.conf
    volumes: ["mosquitto:/var/lib/mosquitto"]
    healthcheck: {test: [CMD, mosquitto_pub, -t, health, -n], interval: 2s, start_period: 1m}

volumes: {rabbitmq: {}, mosquitto: {}}

name: majority-stalls
about: lease owners pause with replies in flight and cannot send when they resume; no replica runs twice
hosts: 7
start: joined
network: {latency: [400ms, 450ms]}
drift-ppm: 9900
services:
  - {name: db, replicas: 2/host, partition: majority, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 11s, deploy: }
  - {at: 60s, pause: {hosts: [0], time: 4500ms}}
  - {at: 60500ms, pause: {hosts: [1], time: 4500ms}}
  - {at: 61s, pause: {hosts: [2], time: 4500ms}}
  - {at: 62s, mute: [0, 1, 2]}
  - {at: 64550ms, crash-agents: [0]}
  - {at: 64600ms, heal: [0]}
  - {at: 65050ms, crash-agents: [1]}
  - {at: 65100ms, heal: [1]}
  - {at: 65550ms, crash-agents: [2]}
  - {at: 65600ms, heal: [2]}
  - {at: 91s, restart: {disk: kept-disk, hosts: [0, 1, 2]}}
settle: 90s
end: 200s

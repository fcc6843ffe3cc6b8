name: majority-voters
about: voters are drained, cut off, removed across a partition, lost and replaced; no replica runs twice
hosts: 9
network: {latency: lan, loss: 2%}
drift-ppm: 9900
services:
  - {name: db, replicas: 5, partition: majority, cpu-milli: 100, memory: 64MiB}
timeline:
  - {at: 12s, deploy: }
  - {at: 130s, drain: {hosts: [0], deadline: 60s}}
  - {at: 140s, partition: 33%}
  - {at: 141s, crash-hosts: [8]}
  - {at: 150s, drain: {hosts: [1, 2], deadline: 60s}}
  - {at: 200s, restart: {disk: lost-disk, hosts: [8]}}
  - {at: 240s, heal: }
  - {at: 260s, undrain: [0, 1]}
  - {at: 300s, partition: [3, 4, 5, 6]}
  # Host 7, on the other side, removes both. If they no longer counted as voters, both sides would have a majority.
  - {at: 320s, remove-nodes: [6, 5]}
  - {at: 400s, heal: }
  - {at: 420s, roll: {hosts: 100%, within: 60s, down: 500ms}}
settle: 90s
end: 600s

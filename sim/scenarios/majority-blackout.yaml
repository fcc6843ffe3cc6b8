name: majority-blackout
about: all hosts lose power soon after takeovers and updates; the epochs of leased replicas never go backwards
hosts: 7
start: joined
skew: 60s
services:
  - {name: db, replicas: 2/host, partition: majority, cpu-milli: 100, memory: 64MiB, rollout: {parallelism: 0}}
timeline:
  - {at: 11s, deploy: }
  # Power fails soon after a takeover, and some hosts return late.
  - {at: 100s, crash-hosts: [1]}
  - {at: 115s, crash-hosts: 100%}
  - {at: 118s, restart: {disk: kept-disk, hosts: 85%}}
  - {at: 150s, restart: kept-disk}
  # No claim is left from which a node could learn the last epochs.
  - {at: 170s, scale: {service: db, replicas: 0}}
  - {at: 175s, crash-hosts: 100%}
  - {at: 177s, restart: kept-disk}
  - {at: 190s, scale: {service: db, replicas: 2/host}}
  # An owner returns with its claims just after its successors have lost their majority.
  - {at: 220s, crash-hosts: 1}
  - {at: 240s, mute: 100%}
  - {at: 255s, heal: }
  - {at: 255100ms, restart: kept-disk}
settle: 60s
end: 320s

name: two-shops
about: two shops behind NATs lose their only relay, which is not safe; then one takes the data of the other over
hosts: 6
start: running
# The first shop is too small for a majority of its own, at any size of the cluster.
sites:
  latency: [15ms]
  list: [{kind: cloud, hosts: [0]}, {kind: nat, hosts: [1, 2]}, {kind: nat}]
service-network: {}
services:
  - name: till
    on: [1]
    stop: 1s
    spec: {"constraints": [{"attribute": "volume._sales", "op": "Equal", "value": "here"}]}
timeline:
  - {at: 5s, fail-over: [1]}
  - {at: 6s, name-standby: [2]}
  # Home and standby both lose their majority, so the application pauses.
  - {at: 70s, pull-plug: [0]}
  - {at: 128s, restart: kept-disk}
  - {at: 170s, name-standby: [3]}
  - {at: 230s, pull-plug: [2]}
  - {at: 288s, restart: kept-disk}
  - {at: 340s, cut-uplink: [1]}
  - {at: 398s, heal: }
settle: 130s
limits: {unsafe-losses: 1}
end: 540s

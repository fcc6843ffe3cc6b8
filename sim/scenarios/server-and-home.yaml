name: server-and-home
about: a public application on the only entry runs on while the home behind its NAT is offline, or loses a host
hosts: 3
start: running
sites:
  latency: [15ms]
  list: [{kind: public, hosts: [0]}, {kind: nat}]
service-network: {}
services:
  - name: shop
    on: [0]
    stop: 1s
    spec:
      http: ['{"host":"shop.in.example.com","port":"80"}']
      constraints: [{"attribute": "volume._orders", "op": "Equal", "value": "here"}]
timeline:
  - {at: 4s, add-public-zone: [0]}
  - {at: 5s, fail-over: [0]}
  - {at: 70s, cut-uplink: [1]}
  - {at: 128s, heal: [1]}
  - {at: 200s, pull-plug: [1]}
  - {at: 258s, restart: kept-disk}
settle: 130s
limits: {unsafe-losses: 0}
end: 400s

name: rented-servers
about: all hosts are public; one with data loses power, and later another its uplink, and visitors get their answers
hosts: 3
start: running
sites:
  latency: [15ms]
  list: [{kind: public, hosts: [0]}, {kind: public, hosts: [1]}, {kind: public}]
service-network: {}
services:
  - name: shop
    on: [0]
    stop: 1s
    spec:
      http: ['{"host":"shop.in.example.com","port":"80"}']
      constraints: [{"attribute": "volume._orders", "op": "Equal", "value": "here"}]
  - name: blog
    on: [1]
    stop: 1s
    spec:
      http: ['{"host":"blog.in.example.com","port":"80"}']
      constraints: [{"attribute": "volume._posts", "op": "Equal", "value": "here"}]
timeline:
  - {at: 4s, add-public-zone: [0]}
  - {at: 5s, fail-over: [0]}
  - {at: 70s, pull-plug: [0]}
  - {at: 128s, restart: kept-disk}
  - {at: 240s, cut-uplink: [1]}
  - {at: 298s, heal: }
settle: 130s
limits: {unsafe-losses: 0, failover: 20s}
end: 440s

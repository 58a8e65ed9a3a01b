# A three-node cluster for development. It has no encryption and trusts every client, so its ports
# are published on the loopback interface only. See docs/operations/install.md.
name: cairn

x-node: &node
  image: cairn:0.2.0
  pull_policy: never
  environment:
    CAIRN_INSECURE: "true"
    CAIRN_JOIN: node1:26433,node2:26433,node3:26433
    CAIRN_RPC_ADDR: 0.0.0.0:26433
  # A node sizes its cache from this limit.
  mem_limit: 2g
  ulimits:
    nofile: 65536
  restart: on-failure
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, curl, --fail, --silent, "http://127.0.0.1:26434/ready"]
    interval: 5s

services:
  node1:
    <<: *node
    command: [start, "--advertise-addr=node1:26433"]
    ports: ["127.0.0.1:26432:26432", "127.0.0.1:26434:26434"]
    volumes: ["node1:/var/lib/cairn"]
  node2:
    <<: *node
    command: [start, "--advertise-addr=node2:26433"]
    ports: ["127.0.0.1:26532:26432", "127.0.0.1:26534:26434"]
    volumes: ["node2:/var/lib/cairn"]
  node3:
    <<: *node
    command: [start, "--advertise-addr=node3:26433"]
    ports: ["127.0.0.1:26632:26432", "127.0.0.1:26634:26434"]
    volumes: ["node3:/var/lib/cairn"]

volumes:
  node1:
  node2:
  node3:

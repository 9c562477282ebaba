cluster: web
inventory: file
nodes:
  host1: {role: standalone, addr: 10.77.0.11}
  host2: {role: standalone, addr: 10.77.0.12}
  host3: {role: standalone, addr: 10.77.0.13}
ssh: {user: ops, sudo: true, key: id, knownHosts: known_hosts, timeout: 1m}
journal: journal
settle: 200ms
poll: 500ms

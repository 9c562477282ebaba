# Patches two databases and then three web servers. docs/guides/standalone.md is a tour of this file.
#   ncnctl maintain --all --action patch --reboot-if reboot-required --id patch-2027-01
cluster: shop
journal: journal
ssh: {user: ops, sudo: true, key: ~/.ssh/id_ed25519, knownHosts: ~/.ssh/known_hosts}

inventory: file
nodes:
  db1: {role: standalone, group: db}
  db2: {role: standalone, group: db}
  web1: {role: standalone, group: web}
  web2: {role: standalone, group: web}
  web3: {role: standalone, group: web}
groups:
  db: {oneAtATime: true}
  web: {after: [db]}

checks:
  # These two run before each host, and halt the whole job.
  - name: no-freeze
    before: disruption
    clusterWide: true
    host: controller
    run: no-freeze /etc/ncnctl/freezes
    timeout: 10s
  # Alertmanager knows which alerts are silenced. It cannot tell that Prometheus has stopped sending any.
  - name: no-alerts
    before: disruption
    clusterWide: true
    host: controller
    run: alertmanager-hook http://localhost:9093 no-alerts
    timeout: 30m

  - name: lb-can-leave
    before: disruption
    groups: [web]
    host: controller
    run: haproxy-pool can-leave web $NODE
    timeout: 5m
  - name: lb-is-idle
    before: shutdown
    groups: [web]
    host: controller
    run: haproxy-pool is-idle web $NODE
    timeout: 15m
  - name: lb-is-up
    before: next-node
    groups: [web]
    host: controller
    run: haproxy-pool is-up web $NODE
    timeout: 5m

actions:
  # "ended" runs even if the host fails, so that a broken host pages.
  - name: silence
    phase: before-disruption
    applies: always
    host: controller
    run: alertmanager-hook http://localhost:9093 silence
    ended: alertmanager-hook http://localhost:9093 unsilence

  # A "returned" action runs only for a healthy host, so a broken one stays out of the load balancer.
  - name: lb-leave
    phase: before-disruption
    applies: always
    groups: [web]
    host: controller
    run: haproxy-pool leave web $NODE
  - name: lb-join
    phase: returned
    applies: always
    groups: [web]
    host: controller
    run: haproxy-pool join web $NODE

  # With their defaults, apt and many dnf repositories report success even if the mirror is down.
  - name: patch
    phase: drained
    applies: on-request
    run: |
      if ! command -v apt-get >/dev/null; then
        exec dnf -y --refresh --setopt='*.skip_if_unavailable=False' upgrade
      fi
      export LC_ALL=C DEBIAN_FRONTEND=noninteractive
      for attempt in $(seq 60); do   # "update" does not wait for another apt's lock
        if output=$(apt-get update --error-on=any 2>&1); then
          exec apt-get -y --with-new-pkgs -o DPkg::Lock::Timeout=600 -o Dpkg::Use-Pty=0 \
            -o Dpkg::Options::=--force-confold upgrade
        fi
        echo "$output" | grep -q 'Could not get lock' || break
        sleep 5
      done
      echo "$output" >&2
      exit 1

  # Optional: "--action download" fetches the updates first. If the mirror is down, the host returns to service.
  - name: download
    phase: before-disruption
    applies: on-request
    run: |
      if ! command -v apt-get >/dev/null; then
        exec dnf -y --refresh --setopt='*.skip_if_unavailable=False' --downloadonly upgrade
      fi
      export LC_ALL=C
      download() { apt-get update --error-on=any && apt-get -y --with-new-pkgs --download-only upgrade; }
      for attempt in $(seq 60); do
        if output=$(download 2>&1); then exit 0; fi
        echo "$output" | grep -q 'Could not get lock' || break
        sleep 5
      done
      echo "$output" >&2
      exit 1

cluster: stock
inventory: kubernetes
kubeconfig: kubeconfig
ssh: {user: ops, sudo: true, key: id, knownHosts: known_hosts, timeout: 1m}
journal: journal
settle: 1s
checks: [{name: containerd, run: systemctl is-active containerd}]
actions:
  - name: patch
    phase: drained
    applies: on-request
    run: |
      echo "$(hostname) patched by $(whoami)" | tee -a /etc/patched /run/reboot-required /dev/console
      sleep 3; reboot
    check: test -e /etc/patched && test ! -e /run/reboot-required

cluster: stock
inventory: kubernetes
kubeconfig: kubeconfig
ssh: {user: ops, sudo: true, key: id, knownHosts: known_hosts, timeout: 1m}
journal: journal
settle: 2s
checks: [{name: containerd, run: systemctl is-active containerd}]

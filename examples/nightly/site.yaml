# A site file for the timer of docs/guides/nightly.md. Copy the actions that you need.
cluster: prod
inventory: kubernetes
kubeconfig: kubeconfig
ssh: {user: ops, sudo: true, key: id_ed25519, knownHosts: known_hosts}
journal: journal

# Install updates in the phase "drained". If a "before-disruption" action fails and its node stays
# healthy, the timer's next run tries that action on another node.
actions:
  # These two actions keep a load balancer's traffic away from a rebooting node. They need kubectl
  # on the controller, and skip control-plane nodes, where kubeadm sets the label permanently.
  # If the load balancer reacts slowly, end the first action with a sleep.
  - name: leave-balancer
    phase: before-disruption
    applies: always
    roles: [worker]
    host: controller
    run: |
      kubectl label --overwrite node "$NODE" \
        node.kubernetes.io/exclude-from-external-load-balancers=true
  # This removes the label even if you set it yourself.
  - name: join-balancer
    phase: returned
    applies: always
    roles: [worker]
    host: controller
    run: |
      kubectl label node "$NODE" \
        node.kubernetes.io/exclude-from-external-load-balancers-

  # To reboot with your own command, run: ncnctl unattended maintain --all --action kexec
  # The check skips the nodes that need no reboot, and verifies the others afterward.
  - name: kexec
    phase: drained
    applies: on-request
    run: systemctl kexec
    check: test ! -e /run/reboot-required

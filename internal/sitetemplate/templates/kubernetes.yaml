# Site file for ncnctl on a Kubernetes cluster without Cray services. Check it: ncnctl doctor
# Never use it for CSM nodes: without BSS, nothing notices a node whose next boot erases it.
# Remove the "#" in front of an optional key to use it. docs/reference/site-file.md describes every key.
# Relative paths start at the directory of this file.

# Confirmations ask for this name.
cluster: $CLUSTER

# Records of all jobs.
journal: journal

# Names, roles and addresses come from Kubernetes. RBAC: deploy/clusterrole.yaml in the release archive.
inventory: kubernetes
kubeconfig: ~/.kube/config

# These keys keep "kubectl config use-context", or a replaced kubeconfig, from selecting another cluster.
# ncnctl init sets them if it finds a kubeconfig. Otherwise enable kubeIdentity, and doctor prints its value.
#kubeContext: production
#kubeIdentity: unknown

# Default: the control-plane nodes run etcd. Say so if etcd, or the database of k3s, is elsewhere.
#datastore: external

ssh:
  key: ~/.ssh/id_ed25519
  knownHosts: ~/.ssh/known_hosts
  # Takes addresses, users, keys, proxies and host key settings from this file. Requires the ssh command.
  #config: ~/.ssh/config
  # A user other than root needs sudo. If that needs a password, pass -K.
  #user: ops
  #sudo: true
  # Also uses the keys of ssh-agent. A systemd timer has no agent.
  #agent: true
  #proxyJump: ops@bastion.example.org

#nodes:
#  n1: {addr: "10.0.0.5:2222"}

# Nodes that all jobs together may take out, and the wait for a turn; these are the defaults.
#limits: {maxUnavailable: 1, wait: 24h}

# The limits of waits; these are the defaults.
#timeouts: {boot: 30m, drain: 15m}

# Your own changes. docs/reference/site-file.md lists the phases. To run the second one:
# ncnctl maintain --all --action patch
#actions:
#  - {name: announce, phase: before-disruption, applies: always, run: 'logger "maintenance of $NODE begins"'}
#  - name: patch
#    phase: drained
#    applies: on-request
#    run: apt-get install -y nfs-common
#    check: test -x /sbin/mount.nfs

# A node returns to service only when these scripts pass on it.
#checks:
#  - {name: containerd, run: systemctl is-active containerd}
#  - {name: shared-disk, roles: [worker], run: mountpoint /data}

# Which nodes need work: ncnctl reboot --all --if NAME. Status 0 means yes, and 1 means no.
# The built-in condition reboot-required works on Debian, Ubuntu, RHEL and SUSE.
#conditions:
#  - {name: flagged, run: test -e /run/please-reboot}

# Runs on this machine when a job ends or needs manual intervention.
# docs/guides/nightly.md has a chat message.
#notify: {run: 'logger -t ncnctl "$CLUSTER: $EVENT: $OPERATION $STATE: $MESSAGE"'}

# ncnctl unattended writes its metrics here, for the textfile collector of the node exporter.
#metricsDir: /var/lib/prometheus/node-exporter

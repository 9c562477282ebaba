# Site file for ncnctl on a Kubernetes cluster without Cray services. Check it: ncnctl doctor
# Never use it for CSM nodes: without BSS, nothing notices a node that is armed.
# Remove the "#" in front of an optional key to use it. docs/site-file.md describes every key.
# Relative paths start at the directory of this file.

# Confirmations ask for this name.
cluster: $CLUSTER

# Records of all jobs.
journal: journal

# Names, roles and addresses come from Kubernetes. Rights: kube/kubeclient/clusterrole.yaml
inventory: kubernetes
kubeconfig: ~/.kube/config
#kubeContext: production

ssh:
  key: ~/.ssh/id_ed25519
  knownHosts: ~/.ssh/known_hosts
  # Default: root. Another user needs sudo without a password.
  #user: ops
  #sudo: true
  # For a key with a passphrase, use the agent, and remove key.
  #agent: true
  #proxyJump: ops@bastion.example.org

#nodes:
#  n1: {addr: "10.0.0.5:2222"}

# A node is back only when this command passes on it.
#health: systemctl is-active containerd

# The limits of waits; these are the defaults.
#timeouts: {boot: 30m, drain: 15m}

# Your own commands for each node. They must be harmless when they run twice.
#beforeNode:
#  - {name: announce, run: 'logger "maintenance of $NODE begins"'}
#afterNode:
#  - {name: mounts, roles: [worker], run: mountpoint /data}

# For: ncnctl maintain --all --plugin patch
#maintenance:
#  plugins:
#    patch:
#      run: apt-get install -y nfs-common && reboot
#      check: test -x /sbin/mount.nfs

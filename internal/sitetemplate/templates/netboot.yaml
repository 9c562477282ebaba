# Site file for ncnctl on a Kubernetes cluster whose nodes it reinstalls: see docs/guides/reinstall.md.
# Once: ncnctl bootsrv init --installer fai boot, and ncnctl init-store. Check it: ncnctl doctor
# Remove the "#" in front of an optional key to use it. docs/reference/site-file.md describes every key.
# Relative paths start at the directory of this file.

# Confirmations ask for this name.
cluster: $CLUSTER

# Records of all jobs, and the files that a new system gets back.
journal: journal
backups: backups
#archive: {paths: {worker: [/etc/site]}}

# Paths that a rebuild erases without asking, and without keeping them in the node's rescue copy.
#disposable: [/opt/agent]

# RBAC: deploy/clusterrole.yaml in the release archive.
kubeconfig: ~/.kube/config

# These keys keep "kubectl config use-context", or a replaced kubeconfig, from selecting another cluster.
# ncnctl init sets them if it finds a kubeconfig. Otherwise enable kubeIdentity, and doctor prints its value.
#kubeContext: production
#kubeIdentity: unknown

# A new system lets this key in as root. A rebuild writes the new host key into knownHosts.
ssh:
  user: root
  key: ~/.ssh/id_ed25519
  knownHosts: ~/.ssh/known_hosts
  #config: ~/.ssh/config
  #agent: true

# List all nodes, because a rebuild replaces the Node in Kubernetes. The installer knows a node by addr.
inventory: file
nodes:
  m1: {role: master, addr: 192.0.2.11}
  n1: {role: worker, addr: 192.0.2.21}
  #n2: {role: worker, addr: 192.0.2.22, bmc: 198.51.100.22}

# A node without a BMC must try the network before its disks. If all nodes do, say so.
#bmcs: {networkFirst: true}

installer:
  # url is this machine, as the nodes reach it. DHCP sends them to URL/boot/ipxe.
  netboot:
    url: "http://192.0.2.1:8080"
    root: boot
    image: debian/12
    # The public keys that can log in to a new system. Required without ssh.key.
    #authorizedKeys: []
  # Or self, if a new system joins by itself. Or action, for your own action of the phase join.
  join: kubeadm

# To rebuild a master: the members of etcd, and the credentials etcd-client and etcd-ca.
# The file also has the passwords of BMCs.
#etcd: ["https://192.0.2.11:2379"]
#credentials: credentials.json

# init-store generates the key for the backups. To use your own instead, put its public key from age-keygen
# here. The private key is the password of the credential "age"; keep a copy outside the cluster.
# See docs/guides/backups.md.
#encrypt: {recipients: [age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p]}

# The limits of waits; these are the defaults.
#timeouts: {boot: 30m, install: 1h, drain: 15m}

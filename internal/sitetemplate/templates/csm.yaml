# Site file for ncnctl on a master of a CSM 1.2 to 1.7 system, run as root. Check it: ncnctl doctor
# The values are CSM's defaults. Remove the "#" in front of an optional key to use it.
# docs/reference/site-file.md describes every key. Relative paths start at the directory of this file.

# Confirmations ask for this name.
cluster: $CLUSTER

# Records of all jobs. A rebuild of this machine would erase them, so ncnctl move hands them
# to another master, which continues with the job. journalEtcd is for several controllers.
journal: journal

gateway: https://api-gw-service-nmn.local
ca: /etc/pki/trust/anchors/platform-ca-certs.crt
kubeconfig: /etc/kubernetes/admin.conf

# These keys keep "kubectl config use-context", or a replaced kubeconfig, from selecting another cluster.
# ncnctl init sets them if it finds a kubeconfig. Otherwise enable kubeIdentity, and doctor prints its value.
#kubeContext: kubernetes-admin@kubernetes
#kubeIdentity: unknown

# All masters. Their certificates name the host and its address, but not NAME.nmn.
etcd: ["https://ncn-m001:2379", "https://ncn-m002:2379", "https://ncn-m003:2379"]

ssh:
  key: /root/.ssh/id_rsa
  # Needs the keys of all nodes. A rebuild writes the new key of its node there. ncnctl init has
  # copied root's file. Do not name root's file itself: CSM's scripts and health checks empty it.
  knownHosts: known_hosts

# Upgrades of compute nodes need a node on which root can run scontrol, such as a login node. CSM has
# no default for it. Without this key, ncnctl crus refuses, and the server's CRUS API returns 404.
#slurm: uan01

# Kubernetes Secrets, by the name of the credential. This file contains no secret.
secrets:
  token: {namespace: default, name: admin-client-auth, usernameKey: client-id, passwordKey: client-secret}
  s3: {namespace: default, name: config-data-s3-credentials, usernameKey: access_key, passwordKey: secret_key}
  etcd-client: {namespace: kube-system, name: kube-etcdbackup-etcd, usernameKey: tls.crt, passwordKey: tls.key}
  etcd-ca: {namespace: kube-system, name: kube-etcdbackup-etcd, username: ca, passwordKey: ca.crt}
  # CSM 1.2 and 1.3 test a rebuilt worker's BGP sessions with the password of the switches. Create it:
  #   kubectl create secret generic switch-admin --from-file=password=FILE
  switch-admin: {namespace: default, name: switch-admin, username: admin}
  # The BMC of ncn-m001 is often on the site's network, and unknown to HSM and SCSD. If doctor says so,
  # create a Secret with the keys username and password, and use the three keys marked (m001).
  #bmc/x3000c0s1b0: {namespace: default, name: ncn-m001-bmc}   # (m001)
  #vault: {namespace: vault, name: cray-vault-unseal-keys, username: root, passwordKey: vault-root}
  #age: {namespace: default, name: backup-key, username: age}

# The passwords of the BMCs come from SCSD.
scsd: true
# Vault has them too. It needs secrets.vault, and the address from: kubectl -n vault get service cray-vault
#vault: {url: "http://10.0.0.1:8200"}

bmcs:
  locks:
    # A reservation, such as that of a firmware update, still refuses every command.
    allowLocked: CSM keeps all management nodes locked against its power and firmware services
    #allowUnlisted: {reason: it is on the site's network, bmcs: [x3000c0s1b0]}   # (m001)

#nodes:
#  ncn-m001: {bmc: 192.0.2.10}   # (m001)

# Backups of nodes and snapshots of etcd. The certificate of RGW does not name rgw-vip.nmn, so CSM
# itself uses HTTP. Archives are encrypted before they are sent.
s3: {endpoint: "http://rgw-vip.nmn", plainHTTP: true, pathStyle: true, bucket: config-data}

# Run ncnctl init-store once, and put its line here. No other store is then accepted.
#backupStoreID: ID

# init-store generates the key for the backups. To use your own instead, put its public key from age-keygen
# here. The private key is secrets.age; keep a copy outside the cluster. See docs/guides/backups.md.
#encrypt: {recipients: [age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p]}
#retain: {last: 5, within: 720h}

# Further files that a rebuild keeps, by role.
#archive:
#  paths: {master: [/root/bin], worker: [/etc/motd]}

# By default, a rebuild keeps the files that are not backed up in a rescue copy. With this key, it asks about
# those outside the system's own paths instead, and erases the listed paths without a copy.
#disposable: [/opt/agent]

# Nodes that all jobs together may take out, and the wait for a turn; these are the defaults.
#limits: {maxUnavailable: 1, wait: 24h}

# The limits of waits; these are the defaults. docs/reference/site-file.md has more.
#timeouts: {boot: 30m, drain: 15m, configuration: 4h, validation: 1h}

# Your own changes. docs/reference/site-file.md lists the phases.
#actions:
#  - {name: announce, phase: before-disruption, applies: always, host: ncn-m002, run: 'logger "maintenance of $NODE begins"'}

# A node returns to service only when these scripts pass on it.
#checks:
#  - {name: shared-disk, roles: [worker], run: mountpoint /lus}

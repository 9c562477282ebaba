cluster: lab
kubeconfig: kubeconfig
inventory: file
ssh: {key: id, knownHosts: known_hosts, timeout: 1m}
journal: journal
backups: backups
archive:
  paths: {worker: [/etc/site]}
bmcs: {networkFirst: true}
installer:
  netboot: {url: "http://10.77.0.1:8080", root: boot, image: debian/12}
  join: kubeadm
settle: 2s
poll: 2s
nodes:
  m1: {role: master, addr: 10.77.0.1}
  n1: {role: worker, addr: 10.77.0.11}

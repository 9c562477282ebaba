cluster: lab
kubeconfig: kubeconfig
inventory: file
ssh: {key: id, knownHosts: known_hosts, timeout: 1m}
journal: journal
backups: backups
credentials: credentials
etcd: ["https://10.77.0.1:2379", "https://10.77.0.2:2379", "https://10.77.0.11:2379"]
bmcs: {networkFirst: true}
installer:
  netboot: {url: "http://10.77.0.1:8080", root: boot, image: debian/12}
  join: kubeadm
settle: 2s
poll: 2s
nodes:
  m1: {role: master, addr: 10.77.0.1}
  m2: {role: master, addr: 10.77.0.2}
  n1: {role: master, addr: 10.77.0.11}
actions: # the lab has no registry
  - name: images
    phase: restored
    applies: always
    run: mount /dev/sda1 /mnt && ctr --namespace k8s.io images import /mnt/images.tar && umount /mnt

# Starting points for a kubeadm cluster. These scripts have not been run against real kubeadm or Ceph.
cluster: prod
inventory: kubernetes
kubeconfig: kubeconfig
ssh: {user: ops, sudo: true, key: id_ed25519, knownHosts: known_hosts}
journal: journal

checks:
  # Waits for Rook Ceph to recover. This is a next-node check, because OSDs start only after the uncordon.
  - name: ceph
    before: next-node
    host: controller
    timeout: 1h
    run: |
      health=$(kubectl --kubeconfig /etc/ncnctl/rook.conf -n rook-ceph exec deploy/rook-ceph-tools -- ceph health)
      echo "$health"
      [ "$health" = HEALTH_OK ]

actions:
  # Upgrades a cluster on Debian by one minor version. ncnctl cannot roll this back, so read the
  # Kubernetes release notes and back up etcd first. Then run:
  #   ncnctl maintain --all --action kubeadm --set version=1.34.3
  - name: kubeadm
    phase: drained
    applies: on-request
    run: |
      IFS== read -r key version
      export DEBIAN_FRONTEND=noninteractive
      sed -i -E "s|/v1\.[0-9]+/|/v${version%.*}/|" /etc/apt/sources.list.d/kubernetes.list
      apt-get update
      apt-get install -y --allow-change-held-packages "kubeadm=$version-*"
      upgrade=node
      if [ -e /etc/kubernetes/manifests/kube-apiserver.yaml ]; then
        config=$(kubectl --kubeconfig /etc/kubernetes/admin.conf -n kube-system get configmap kubeadm-config -o yaml)
        echo "$config" | grep -q "kubernetesVersion: v$version\$" || upgrade="apply -y v$version"   # the first node
      fi
      kubeadm upgrade $upgrade
      apt-get install -y --allow-change-held-packages "kubelet=$version-*" "kubectl=$version-*"
      apt-mark hold kubeadm kubelet kubectl
      systemctl daemon-reload
      systemctl restart kubelet
    check: |
      IFS== read -r key version
      [ "$("/proc/$(pidof kubelet)/exe" --version)" = "Kubernetes v$version" ]

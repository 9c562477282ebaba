apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
bootstrapTokens: [{token: abcdef.0123456789abcdef}]
certificateKey: "0000000000000000000000000000000000000000000000000000000000000000"
# The test has no registry, and the container lacks the kernel features that the preflight checks require.
nodeRegistration: {imagePullPolicy: Never, ignorePreflightErrors: [all]}
skipPhases: [addon]
patches: {directory: /etc/kubeadm/patches}
timeouts: {controlPlaneComponentHealthCheck: 10m, kubeletHealthCheck: 10m, kubernetesAPICall: 10m}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.3
encryptionAlgorithm: ECDSA-P256
controlPlaneEndpoint: 10.77.0.11:6443 # n1
networking: {podSubnet: 10.88.0.0/16}
etcd:
  local:
    extraArgs: # for a busy host
      - {name: unsafe-no-fsync, value: "true"}
      - {name: heartbeat-interval, value: "300"}
      - {name: election-timeout, value: "3000"}
apiServer:
  extraVolumes: [&programs {name: programs, hostPath: /srv/bin, mountPath: /srv/bin, readOnly: true}]
controllerManager:
  extraVolumes: [*programs]
  # A silent Node stays Ready for this long instead of 50s, so that even a slow ncnctl finds it Ready.
  extraArgs: [{name: node-monitor-grace-period, value: 2m}]
scheduler: {extraVolumes: [*programs]}
---
# The test appends the KubeletConfiguration of kubelets-etc.
cgroupDriver: cgroupfs

apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
staticPodPath: /etc/kubernetes/manifests
# A heartbeat every 2 seconds instead of 10, because each reboot waits for several of them.
nodeLeaseDurationSeconds: 8
# The kernel and the disk belong to the host, so the kubelet must neither configure them nor react
# to their load.
featureGates: {KubeletInUserNamespace: true}
cgroupsPerQOS: false
enforceNodeAllocatable: []
oomScoreAdj: 0
failSwapOn: false
makeIPTablesUtilChains: false
evictionHard: {nodefs.available: 0%}
imageGCHighThresholdPercent: 100
localStorageCapacityIsolation: false

apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  bootstrapToken: {apiServerEndpoint: "10.77.0.11:6443", token: abcdef.0123456789abcdef, unsafeSkipCAVerification: true}
controlPlane: {certificateKey: "0000000000000000000000000000000000000000000000000000000000000000"}
nodeRegistration: {imagePullPolicy: Never, ignorePreflightErrors: [all]}
patches: {directory: /etc/kubeadm/patches}
timeouts:
  controlPlaneComponentHealthCheck: 10m
  etcdAPICall: 10m
  kubeletHealthCheck: 10m
  kubernetesAPICall: 10m
  tlsBootstrap: 10m

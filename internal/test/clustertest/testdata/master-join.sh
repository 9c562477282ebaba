# Makes the old system a master, with some site-specific files. Needs $token and $key.
set -e
ctr --namespace k8s.io images import /srv/images.tar
install -D -m 640 /dev/stdin /etc/site-audit/policy.yaml <<END
apiVersion: audit.k8s.io/v1
kind: Policy
rules: [{level: Metadata, nonResourceURLs: [/livez]}]
END
install -D -m 600 /dev/stdin /etc/kubernetes/manifests/vip.yaml <<END
apiVersion: v1
kind: Pod
metadata: {name: vip, namespace: kube-system}
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  containers: [{name: vip, image: "localhost/busybox:1"}]
END
cat >/run/join.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery: {bootstrapToken: {apiServerEndpoint: "10.77.0.1:6443", token: "$token", unsafeSkipCAVerification: true}}
controlPlane: {certificateKey: "$key"}
timeouts: {etcdAPICall: 20m, tlsBootstrap: 20m, controlPlaneComponentHealthCheck: 10m}
END
kubeadm join --config /run/join.yaml >/dev/console 2>&1

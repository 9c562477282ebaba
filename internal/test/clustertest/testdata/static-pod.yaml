apiVersion: v1
kind: Pod
metadata: {name: agent, namespace: kube-public}
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  containers: [{name: agent, image: "localhost/busybox:1", resources: {requests: {cpu: 10m, memory: 8Mi}}}]

# Tolerates the cordon, as Calico's operator does. The selector leaves the scheduler no choice but
# to put an evicted pod's replacement back on the drained node.
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      terminationGracePeriodSeconds: 3
      nodeSelector: {kubernetes.io/hostname: n2}
      tolerations: [{operator: Exists, effect: NoSchedule}, {operator: Exists, effect: NoExecute}]
      containers: [{name: operator, image: "localhost/busybox:1"}]

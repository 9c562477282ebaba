# The pod can only run on a node that has got its label back.
apiVersion: apps/v1
kind: Deployment
metadata: {name: pinned}
spec:
  selector: {matchLabels: {app: pinned}}
  template:
    metadata: {labels: {app: pinned}}
    spec:
      nodeSelector: {example.com/rack: r7}
      terminationGracePeriodSeconds: 1
      containers: [{name: pinned, image: "localhost/busybox:1"}]

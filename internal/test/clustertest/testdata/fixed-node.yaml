# Bypasses the scheduler, so an evicted pod's replacement appears on the cordoned node at once.
apiVersion: apps/v1
kind: Deployment
metadata: {name: gateway}
spec:
  selector: {matchLabels: {app: gateway}}
  template:
    metadata: {labels: {app: gateway}}
    spec:
      terminationGracePeriodSeconds: 3
      nodeName: n3
      containers: [{name: gateway, image: "localhost/busybox:1"}]

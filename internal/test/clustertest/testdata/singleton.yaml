# A pod on n1, which singleton-budget.yaml protects from every eviction.
apiVersion: apps/v1
kind: Deployment
metadata: {name: singleton}
spec:
  selector: {matchLabels: {app: singleton}}
  template:
    metadata: {labels: {app: singleton}}
    spec:
      terminationGracePeriodSeconds: 1
      nodeSelector: {kubernetes.io/hostname: n1}
      containers: [{name: singleton, image: "localhost/busybox:1"}]

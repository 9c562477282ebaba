apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: singleton}
spec:
  maxUnavailable: 0
  selector: {matchLabels: {app: singleton}}

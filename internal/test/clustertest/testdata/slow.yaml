# A Deployment without a PodDisruptionBudget, whose pods take 15 seconds to start. n2 and n3 have
# one each, so a replacement waits for the uncordon, as it would for a local volume.
apiVersion: apps/v1
kind: Deployment
metadata: {name: slow}
spec:
  replicas: 2
  selector: {matchLabels: {app: slow}}
  template:
    metadata: {labels: {app: slow}}
    spec:
      terminationGracePeriodSeconds: 3
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [n2, n3]}]}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: slow}}}
      containers:
        - name: slow
          image: localhost/busybox:1
          command: [/bin/busybox, sh, -c, "busybox sleep 15 && exec busybox httpd -f -p 8080"]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 30}

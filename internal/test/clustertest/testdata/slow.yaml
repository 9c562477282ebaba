# A Deployment without a budget, whose pods need a minute. Each guest has one, so a replacement
# waits for the uncordon, as it would for a local volume.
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
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: slow}}}
      containers:
        - name: slow
          image: localhost/busybox:1
          command: [/bin/busybox, sh, -c, "busybox sleep 60 && exec busybox httpd -f -p 8080"]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 5, timeoutSeconds: 30}

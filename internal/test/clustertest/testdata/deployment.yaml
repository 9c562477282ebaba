apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 3
      containers:
        - name: web
          image: localhost/busybox:1
          command: [/bin/busybox, sh, -c, "busybox cat /proc/sys/kernel/random/uuid >/id && exec busybox httpd -f -p 8080"]
          # Several successes give the test's probe time to meet a pod before the budget counts it.
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, successThreshold: 3, timeoutSeconds: 30}

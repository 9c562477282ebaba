# A server with one replica, which takes 10 seconds to start, and serves for 5 more once it is told
# to stop. The test replaces NAME and STRATEGY.
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  replicas: 1
  strategy: {type: STRATEGY}
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      terminationGracePeriodSeconds: 6
      containers:
        - name: web
          image: localhost/busybox:1
          command: [/bin/busybox, sh, -c, "echo NAME >/id && busybox sleep 10 && exec busybox httpd -f -p 8080"]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2, timeoutSeconds: 30}
          lifecycle: {preStop: {exec: {command: [/bin/busybox, sleep, "5"]}}}
---
apiVersion: v1
kind: Service
metadata: {name: NAME}
spec:
  selector: {app: NAME}
  ports: [{port: 8080}]

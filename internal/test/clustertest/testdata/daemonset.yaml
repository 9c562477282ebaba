# If the node has /etc/agent/broken when the container starts, the container crashes after five
# seconds. It has no readiness probe, so it is Ready until then.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: agent}
spec:
  selector: {matchLabels: {app: agent}}
  template:
    metadata: {labels: {app: agent}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: agent
          image: localhost/busybox:1
          command: [/bin/busybox, sh, -c, "[ -e /config/broken ] || exec busybox sleep 999999; busybox sleep 5; exit 1"]
          volumeMounts: [{name: config, mountPath: /config}]
      volumes: [{name: config, hostPath: {path: /etc/agent, type: DirectoryOrCreate}}]

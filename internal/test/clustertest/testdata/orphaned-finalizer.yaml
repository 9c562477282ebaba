# Finishes at once. No controller removes its finalizer, so it can never be deleted.
apiVersion: v1
kind: Pod
metadata: {name: report, finalizers: [example.org/uninstalled]}
spec:
  restartPolicy: Never
  nodeSelector: {kubernetes.io/hostname: n3}
  containers: [{name: report, image: "localhost/busybox:1", command: [/bin/busybox, "true"]}]

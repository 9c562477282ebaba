# Lets lifecycle run commands on nodes through pods. Whoever may exec or create pods in this namespace
# is root on every node, so put nothing else here. To revoke the access, delete the namespace.
apiVersion: v1
kind: Namespace
metadata:
  name: lifecycle-shell
  labels:
    pod-security.kubernetes.io/enforce: privileged
    pod-security.kubernetes.io/warn: privileged
---
# GKE admits critical pods only in a namespace with such a quota. It limits nothing.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: lifecycle-shell
  namespace: lifecycle-shell
spec:
  scopeSelector:
    matchExpressions: [{scopeName: PriorityClass, operator: In, values: [system-node-critical]}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: lifecycle-shell
  namespace: lifecycle-shell
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: lifecycle-shell}
  template:
    metadata:
      labels: {app.kubernetes.io/name: lifecycle-shell}
    spec:
      nodeSelector: {kubernetes.io/os: linux}
      # A node must stay reachable with any taint, under pressure, and without its network plugin.
      tolerations: [{operator: Exists}]
      priorityClassName: system-node-critical
      hostNetwork: true
      hostPID: true
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      containers:
        # The pod only sleeps, and has no port or credentials. The image needs a /bin/busybox with nsenter.
        - name: shell
          image: "busybox:1.37.0"
          imagePullPolicy: IfNotPresent # the registry may run on the node that has just rebooted
          command: [/bin/busybox, sleep, "2147483647"]
          securityContext: {privileged: true, readOnlyRootFilesystem: true}
          # No limits, because read-only scripts run in this pod's cgroup.
          resources:
            requests: {cpu: 1m, memory: 8Mi}
---
# Bind this role with a RoleBinding in lifecycle-shell. An administrator does not need it.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: lifecycle-shell
  namespace: lifecycle-shell
rules:
  - apiGroups: [""]
    resources: [pods/exec]
    verbs: [create, get] # a WebSocket begins with a GET request

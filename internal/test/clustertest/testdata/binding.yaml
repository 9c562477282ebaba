apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: ncnctl}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: lifecycle}
subjects: [{kind: User, name: ncnctl}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ncnctl, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lifecycle-maintenance-locks}
subjects: [{kind: User, name: ncnctl}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ncnctl, namespace: lifecycle-probe}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lifecycle-probe}
subjects: [{kind: User, name: ncnctl}]

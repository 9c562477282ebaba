package kubeclient

import _ "embed" // clusterrole.yaml

//go:embed clusterrole.yaml
var clusterRole string

// ClusterRoleYAML returns the RBAC permissions that packages kube and kubeclient need, as YAML for
// kubectl apply (file clusterrole.yaml). Bind the role lifecycle to the service account
// cluster-wide. Bind the second role, lifecycle-postgres, only in the namespaces that have Postgres
// clusters. Bind the third, the Role lifecycle-maintenance-locks, in kube-system.
func ClusterRoleYAML() string { return clusterRole }

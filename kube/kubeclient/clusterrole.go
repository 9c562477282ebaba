package kubeclient

import _ "embed" // clusterrole.yaml

//go:embed clusterrole.yaml
var clusterRole string

// ClusterRoleYAML returns the RBAC roles that packages kube and kubeclient need, as YAML for
// kubectl apply (file clusterrole.yaml). Bind lifecycle to the service account cluster-wide,
// lifecycle-postgres only in namespaces that have Postgres clusters, the Role
// lifecycle-maintenance-locks in kube-system, and the Role lifecycle-probe in the namespace of that
// name, which the YAML also creates. [kube.Policy].StartFirst also needs the file start-first.yaml.
func ClusterRoleYAML() string { return clusterRole }

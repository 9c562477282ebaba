# Drains that start a Deployment's new pod first. Needs Kubernetes 1.30 or later.
#
# Such a drain changes a pod's owner. RBAC cannot permit that alone, so this policy forbids all
# other changes, such as that of an image. It applies to whoever is bound to the role below.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: lifecycle-start-first
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods]}
  matchConditions:
    - name: has-the-role
      expression: >-
        authorizer.group('lifecycle.ncnkit.io').resource('pods').namespace(request.namespace).check('lend').allowed()
    - name: is-no-administrator # whose wildcard includes the verb lend
      expression: >-
        !authorizer.group('lifecycle.ncnkit.io').resource('pods').namespace(request.namespace).check('*').allowed()
  variables:
    - {name: before, expression: "oldObject.metadata.?annotations.orValue({})"}
    - {name: after, expression: "object.metadata.?annotations.orValue({})"}
  validations:
    - expression: >-
        object.spec == oldObject.spec &&
        object.metadata.?labels == oldObject.metadata.?labels &&
        object.metadata.?finalizers == oldObject.metadata.?finalizers &&
        [variables.before, variables.after].all(m, m.all(k, k == 'lifecycle.ncnkit.io/lent-by' ||
          variables.before[?k] == variables.after[?k]))
      message: lifecycle may change only a pod's owners and its own annotation
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: lifecycle-start-first
spec:
  policyName: lifecycle-start-first
  validationActions: [Deny]
---
# Bind this role to the accounts of ncnctl and the server, and not to people: they could no longer
# edit pods.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: lifecycle-start-first
rules:
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, update]
  # permits nothing, but makes the policy apply
  - apiGroups: [lifecycle.ncnkit.io]
    resources: [pods]
    verbs: [lend]

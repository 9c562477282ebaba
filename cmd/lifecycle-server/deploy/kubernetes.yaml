# Two servers on a CSM system. See docs/guides/server.md for the steps and the values to change.
apiVersion: v1
kind: Namespace
metadata:
  name: lifecycle
  labels: {pod-security.kubernetes.io/enforce: restricted}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: lifecycle, namespace: lifecycle}
---
# The roles of the next four bindings are in deploy/clusterrole.yaml of the release archive.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: lifecycle-server}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: lifecycle}
subjects: [{kind: ServiceAccount, name: lifecycle, namespace: lifecycle}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lifecycle-maintenance-locks, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lifecycle-maintenance-locks}
subjects: [{kind: ServiceAccount, name: lifecycle, namespace: lifecycle}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lifecycle-server, namespace: lifecycle-probe}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lifecycle-probe}
subjects: [{kind: ServiceAccount, name: lifecycle, namespace: lifecycle}]
---
# Repeat this binding for each namespace in: kubectl get postgresqls -A
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lifecycle-postgres, namespace: services}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: lifecycle-postgres}
subjects: [{kind: ServiceAccount, name: lifecycle, namespace: lifecycle}]
---
# The server may get only the Secrets that site.yaml names.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lifecycle-secrets, namespace: default}
rules:
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [admin-client-auth, config-data-s3-credentials, switch-admin]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lifecycle-secrets, namespace: default}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lifecycle-secrets}
subjects: [{kind: ServiceAccount, name: lifecycle, namespace: lifecycle}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lifecycle-secrets, namespace: kube-system}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [kube-etcdbackup-etcd], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lifecycle-secrets, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lifecycle-secrets}
subjects: [{kind: ServiceAccount, name: lifecycle, namespace: lifecycle}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: lifecycle-secrets, namespace: lifecycle}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [journal-etcd], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: lifecycle-secrets, namespace: lifecycle}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: lifecycle-secrets}
subjects: [{kind: ServiceAccount, name: lifecycle, namespace: lifecycle}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: lifecycle, namespace: lifecycle}
data:
  server.yaml: |
    site: site.yaml
    listen: ":8443"
    tls: {cert: ../tls/tls.crt, key: ../tls/tls.key}
    tokens:
      issuers: [https://api-gw-service-nmn.local/keycloak/realms/shasta]
      audience: shasta
      keys: https://api-gw-service-nmn.local/keycloak/realms/shasta/protocol/openid-connect/certs
      url: https://api-gw-service-nmn.local/keycloak/realms/shasta/protocol/openid-connect/token
      ca: ../access/ca.crt
      claims: [resource_access.shasta.roles]
  site.yaml: |
    cluster: example
    # An etcd outside the nodes that the server takes down: see docs/guides/server.md.
    journalEtcd:
      endpoints: ["https://etcd1.example:2379", "https://etcd2.example:2379", "https://etcd3.example:2379"]
    gateway: https://api-gw-service-nmn.local
    ca: ../access/ca.crt
    inCluster: true
    etcd: ["https://ncn-m001:2379", "https://ncn-m002:2379", "https://ncn-m003:2379"]
    # known_hosts can be read-only, because the host keys of rebuilt nodes are stored in the journal's etcd.
    ssh: {key: ../access/ssh-key, knownHosts: ../access/known_hosts}
    secrets:
      token: {namespace: default, name: admin-client-auth, usernameKey: client-id, passwordKey: client-secret}
      s3: {namespace: default, name: config-data-s3-credentials, usernameKey: access_key, passwordKey: secret_key}
      switch-admin: {namespace: default, name: switch-admin, username: admin}
      etcd-client: {namespace: kube-system, name: kube-etcdbackup-etcd, usernameKey: tls.crt, passwordKey: tls.key}
      etcd-ca: {namespace: kube-system, name: kube-etcdbackup-etcd, username: ca, passwordKey: ca.crt}
      journal-client: {namespace: lifecycle, name: journal-etcd, usernameKey: tls.crt, passwordKey: tls.key}
      journal-ca: {namespace: lifecycle, name: journal-etcd, username: ca, passwordKey: ca.crt}
    scsd: true
    bmcs:
      locks: {allowLocked: CSM keeps all management nodes locked against its power and firmware services}
    s3: {endpoint: "http://rgw-vip.nmn", plainHTTP: true, pathStyle: true, bucket: config-data}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: lifecycle, namespace: lifecycle}
spec:
  replicas: 2
  strategy: {rollingUpdate: {maxSurge: 0, maxUnavailable: 1}}
  selector: {matchLabels: {app: lifecycle}}
  template:
    metadata:
      labels: {app: lifecycle}
    spec:
      serviceAccountName: lifecycle
      # A server whose node the other server drains is killed after this time. The other server then takes
      # its jobs over.
      terminationGracePeriodSeconds: 60
      # The pods have root's SSH key for all nodes, which a compromised worker must not be able to read.
      tolerations:
        - {key: node-role.kubernetes.io/control-plane, operator: Exists, effect: NoSchedule}
        - {key: node-role.kubernetes.io/master, operator: Exists, effect: NoSchedule}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions: [{key: node-role.kubernetes.io/control-plane, operator: Exists}]
              - matchExpressions: [{key: node-role.kubernetes.io/master, operator: Exists}]
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: lifecycle}}}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: server
          # Replace this with the image that you built from the Containerfile and pushed.
          image: registry.example/lifecycle-server:VERSION
          args: [/etc/lifecycle/config/server.yaml]
          # A server never takes down its own node; the other server handles that node.
          env: [{name: LIFECYCLE_NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}]
          ports: [{name: https, containerPort: 8443}]
          # Not /readyz: the page must respond while the inventory is down.
          readinessProbe: {httpGet: {path: /healthz, port: https, scheme: HTTPS}}
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: config, mountPath: /etc/lifecycle/config, readOnly: true}
            - {name: tls, mountPath: /etc/lifecycle/tls, readOnly: true}
            - {name: access, mountPath: /etc/lifecycle/access, readOnly: true}
            - {name: tmp, mountPath: /tmp} # for a snapshot of etcd
      volumes:
        - {name: config, configMap: {name: lifecycle}}
        - {name: tls, secret: {secretName: lifecycle-tls, defaultMode: 288}} # 0440
        - {name: access, secret: {secretName: lifecycle-access, defaultMode: 288}}
        - {name: tmp, emptyDir: {sizeLimit: 10Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: lifecycle, namespace: lifecycle}
spec:
  selector: {app: lifecycle}
  ports: [{name: https, port: 443, targetPort: https}]

# Further lines of the ClusterConfiguration in kubeadm.yaml.
controlPlaneEndpoint: 10.77.0.1:6443
networking: {serviceSubnet: 10.96.0.0/24}
etcd:
  local:
    peerCertSANs: [10.77.0.1, 10.77.0.2] # m2 dials from the address of m1
    extraArgs: [{name: heartbeat-interval, value: "500"}, {name: election-timeout, value: "10000"}]
apiServer:
  extraArgs:
    - {name: audit-policy-file, value: /etc/site-audit/policy.yaml}
    - {name: audit-log-path, value: /var/log/audit/api.log}
  extraVolumes:
    - &programs {name: programs, hostPath: /srv/bin, mountPath: /srv/bin, readOnly: true}
    - {name: policy, hostPath: /etc/site-audit/policy.yaml, mountPath: /etc/site-audit/policy.yaml, readOnly: true, pathType: File}
    - {name: audit, hostPath: /var/log/audit, mountPath: /var/log/audit, pathType: DirectoryOrCreate}
controllerManager: {extraVolumes: [*programs]}
scheduler: {extraVolumes: [*programs]}

# The kubelet would restart a frozen member after two to three minutes, during the scenario.
- {op: remove, path: /spec/containers/0/livenessProbe}

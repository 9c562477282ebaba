# The kubelet would restart a frozen member after two to three minutes, in the middle of the scene.
- {op: remove, path: /spec/containers/0/livenessProbe}

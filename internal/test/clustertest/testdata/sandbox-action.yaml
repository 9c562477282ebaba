actions:
  - name: sandbox
    phase: drained
    applies: on-request
    run: |
      sed -i 's|^sandbox_image = .*|sandbox_image = "%s"|' /etc/containerd/config.toml
      systemctl restart containerd

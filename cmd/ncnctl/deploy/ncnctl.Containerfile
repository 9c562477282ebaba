# The ncnctl image for in-cluster.yaml; see docs/guides/nightly.md. Build it in the top directory of the
# unpacked release archive for Linux:
#   podman build -f deploy/ncnctl.Containerfile -t registry.example/ncnctl:VERSION .
# BusyBox (GPL-2.0) provides the shell for notify.run and for scripts with "host: controller".
FROM busybox:1.37.0
COPY ncnctl /bin/
COPY LICENSE THIRD_PARTY_LICENSES /licenses/
USER 65532:65532
ENTRYPOINT ["/bin/ncnctl"]

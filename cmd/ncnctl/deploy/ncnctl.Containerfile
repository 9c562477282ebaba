# The ncnctl image for in-cluster.yaml; see docs/guides/nightly.md. Build it in the top directory of the
# unpacked release archive for Linux:
#   podman build -f deploy/ncnctl.Containerfile -t registry.example/ncnctl:VERSION .
# Add --platform if the archive is for another architecture than this machine's. Or use the release's image,
# which "podman load -i ncnctl-image_VERSION_linux_ARCH.tar.gz" names localhost/ncnctl:VERSION.
# BusyBox (GPL-2.0) provides the shell for notify.run and for scripts with "host: controller".
# It has no CA certificates, and its wget does not verify servers. For HTTPS, use a base image with curl.
FROM busybox:1.37.0
COPY ncnctl /bin/
COPY LICENSE THIRD_PARTY_LICENSES /licenses/
USER 65532:65532
ENTRYPOINT ["/bin/ncnctl"]

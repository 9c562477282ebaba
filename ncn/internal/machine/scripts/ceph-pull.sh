# Pulls container images on a storage node, if it has podman. Arguments: the number of images, then the images.
set -eu
IFS= read -r count
command -v podman >/dev/null || exit 0
while [ "$count" -gt 0 ]; do
  IFS= read -r image
  count=$((count - 1))
  podman pull "$image" >&2 </dev/null
done

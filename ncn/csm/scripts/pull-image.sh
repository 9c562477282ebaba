# Pulls an image into the node's container runtime, unless it is already present. Argument: the image.
set -eu
IFS= read -r image
exec crictl pull -- "$image"

# Pulls an image into the node's container runtime; one that is there already is left as it is. Argument: the image.
set -eu
IFS= read -r image
exec crictl pull -- "$image"

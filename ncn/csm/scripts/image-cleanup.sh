# Removes unused images from this node's boot partition, using CSM's script.
set -eu
status=0
out=$(bash /srv/cray/scripts/metal/cleanup-live-images.sh -y 2>&1 </dev/null) || status=$?
case $status,$out in
0,* | 1,*'Nothing to remove'*) exit 0 ;;
1,) exit 0 ;; # the script ends silently if rd.live.dir is not set; such a node has had one image only
esac
printf '%s\n' "$out" >&2
exit "$status"

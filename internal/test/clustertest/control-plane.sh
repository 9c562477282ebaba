# Sourced after common.sh by the scripts that need kubectl or the images of kubeadm masters.

etcd=go.etcd.io/etcd/server/v3 # conda-forge's etcd is too old for kubeadm

# digest_control_plane FILE... is like digest_files, but also covers this script and the version of etcd.
digest_control_plane() { { digest_files control-plane.sh "$@" && grep $etcd ../itest/go.mod; } | digest; }

# install_kubectl DIR
install_kubectl() {
  retry micromamba create --quiet --yes --prefix "$work/client" --override-channels --channel conda-forge \
    "kubernetes-client=${conda[0]#*=}" >&2
  cp "$work/client/bin/kubectl" "$1/"
}

# make_control_plane DIR writes the programs of kubeadm's static pods to DIR/bin, and their container image to
# DIR/images.tar. Only etcd is inside the image, because unpacking is slow without KVM. The other pods must mount
# DIR/bin at /srv/bin.
make_control_plane() {
  local out=$1
  mkdir -p "$out/bin" "$work"/layer/{bin,tmp}
  cp -L "$kubernetes"/bin/kube-{apiserver,controller-manager,scheduler} "$out/bin/"
  go -C ../itest build -ldflags=-s -o "$out/bin/etcd" $etcd
  (
    cd "$work"
    cp "$out/bin/etcd" layer/bin/
    cp -L --parents /lib64/ld-linux-x86-64.so.2 /lib/x86_64-linux-gnu/lib{c.so.6,pthread.so.0,dl.so.2,resolv.so.2} layer
    tar cf layer.tar -C layer .
    cat >config.json <<END
{"architecture": "amd64", "os": "linux", "config": {"Env": ["PATH=/bin:/srv/bin"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c-64)"]}}
END
    tags=$("$kubernetes/bin/kubeadm" config images list --kubernetes-version "${conda[0]#*=}" | sed 's/.*/"&"/' | paste -sd,)
    echo '[{"Config": "config.json", "RepoTags": ['"$tags"'], "Layers": ["layer.tar"]}]' >manifest.json
    tar cf "$out/images.tar" manifest.json config.json layer.tar
  )
}

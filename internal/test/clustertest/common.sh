# Sourced by the scripts that build images. They store their results in the user's cache, under hashes of the inputs.

conda=(kubernetes-server=1.34.3 kubernetes-node=1.34.3 etcd=3.4.16)
# Debian's mirrors drop a package revision at the next point release, so the pins name upstream
# versions. The build fails if another version arrives.
pins=(systemd=252. openssh-server=9.2p1 containerd=1.6. linux-image-cloud-amd64=6.1.)
guest=(systemd-sysv udev kmod containernetworking-plugins iptables iproute2 busybox-static tiny-initramfs)
host=(qemu-system-x86 mmdebstrap e2fsprogs iproute2)
suite=bookworm # the guests' release of Debian

digest() { sha256sum | cut -c1-12; }
digest_files() { find common.sh "$@" -type f | LC_ALL=C sort | xargs sha256sum | digest; }
retry() { "$@" || { sleep 10; "$@"; } || { sleep 30; "$@"; }; }
quietly() { "$@" >"$work/log" 2>&1 || { tail -n 30 "$work/log" >&2 && false; }; }
has_host_packages() { [ "$(dpkg-query -Wf '${db:Status-Status}\n' "${host[@]}" 2>&1 | sort -u)" = installed ]; }

cache=${XDG_CACHE_HOME:-$HOME/.cache}/ncnkit-lifecycle
kubernetes=$cache/cluster-kubernetes-$(digest <<<"${conda[*]}")
apt=(apt-get -qq -o Acquire::Retries=3 -o DPkg::Lock::Timeout=300)
export DEBIAN_FRONTEND=noninteractive LC_ALL=C
unset TMPDIR # a chroot does not have that directory

# begin_build ends the script if the directory $images exists. Otherwise it installs the host's programs,
# and makes the directory $work/images. A script that needs no Kubernetes empties $kubernetes first.
begin_build() {
  if [ -e "$images" ] && has_host_packages; then
    echo "$images"
    exit 0
  fi
  if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
    echo 'the test cluster cannot be built: run as root on Debian 12' >&2
    exit 1
  fi
  mkdir -p "$cache"
  work=$(mktemp -d "$images.XXXX")
  chmod 755 "$work"
  trap 'rm -rf --one-file-system "$work"' EXIT
  if ! has_host_packages || [ ! -e "$debian" ]; then
    retry "${apt[@]}" update >&2
    retry "${apt[@]}" install --yes --no-install-recommends --no-upgrade "${host[@]}" >/dev/null
  fi
  mkdir "$work/images"
  [ -z "$kubernetes" ] || install_kubernetes
}

install_kubernetes() {
  if [ ! -e "$kubernetes/complete" ]; then
    if ! command -v micromamba >/dev/null; then
      echo 'Kubernetes cannot be installed: put micromamba in PATH' >&2
      exit 1
    fi
    rm -rf "$kubernetes"
    retry micromamba create --quiet --yes --prefix "$kubernetes" --override-channels --channel conda-forge "${conda[@]}" >&2
    touch "$kubernetes/complete"
  fi
  ln -s "$kubernetes/bin" "$work/images/bin"
}

end_build() {
  rm -rf "$images"
  mv "$work/images" "$images"
  echo "$images"
}

# bootstrap_debian DIR [OPTION...] installs the packages of $pins and $guest. The options are mmdebstrap's.
bootstrap_debian() {
  local mirror
  rm -rf --one-file-system "$1"
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Created-By: Packages' 'Codename: bookworm' | sed -n 1p)
  apt-config dump | sed -n '/^Acquire::http/Ip' >"$work/apt.conf"
  quietly mmdebstrap --variant=essential --aptopt="$work/apt.conf" --aptopt='Acquire::Retries "3"' \
    --dpkgopt=force-unsafe-io --include="${pins[*]%=*} ${guest[*]}" "${@:2}" "$suite" "$1" "deb $mirror $suite main"
}

# check_versions DIR NAME=VERSION...
check_versions() {
  local pin version
  for pin in "${@:2}"; do
    version=$(chroot "$1" dpkg-query -Wf '${source:Upstream-Version}' "${pin%=*}")
    if [[ $version != "${pin#*=}"* ]]; then
      echo "${pin%=*} is $version, not ${pin#*=}: change the pin in $PWD" >&2
      exit 1
    fi
  done
}

# make_container DIR installs Debian without its documentation, and adds the user ops, who may use sudo.
make_container() {
  if [ ! -e "$debian" ]; then
    retry bootstrap_debian "$work/debian" --dpkgopt='path-exclude=/usr/share/'{doc,man,locale}'/*'
    check_versions "$work/debian" "${pins[@]}"
    mv "$work/debian" "$debian"
  fi
  cp -a "$debian" "$1"
  chroot "$1" useradd --create-home ops
  echo 'ops ALL=(ALL) NOPASSWD:ALL' >"$1/etc/sudoers.d/ops"
  chmod 440 "$1/etc/sudoers.d/ops"
}

# remove_identity DIR
remove_identity() {
  rm -f "$1"/etc/ssh/ssh_host_* "$1/etc/hostname"
  : >"$1/etc/machine-id"
  : >"$1/etc/resolv.conf"
}

# make_node DIR SETTINGS turns a Debian tree into the image of a Kubernetes node without an identity.
make_node() {
  local root=$1
  cp -r --no-preserve=mode "$2/." "$root/etc/"
  install -D -m 644 containerd.toml "$root/etc/containerd/config.toml"
  cp -L "$kubernetes/bin/kubelet" "$root/usr/bin/"
  remove_identity "$root"
  chroot "$root" systemctl --quiet enable kubelet systemd-networkd

  # The only container image is Debian's busybox, in the format of `docker save`.
  (
    cd "$work"
    install -D "$root/bin/busybox" layer/bin/busybox
    tar cf layer.tar -C layer bin
    cat >config.json <<END
{"architecture": "amd64", "os": "linux", "config": {"Cmd": ["/bin/busybox", "sleep", "999999"]},
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum layer.tar | cut -c-64)"]}}
END
    echo '[{"Config": "config.json", "RepoTags": ["localhost/busybox:1"], "Layers": ["layer.tar"]}]' >manifest.json
    tar cf "$root/usr/share/busybox.tar" manifest.json config.json layer.tar
  )
}

#!/usr/bin/env bash
# Adds Debian's PostgreSQL and Redis to the software of reinstall.sh, and prints the directory. The files have the
# same names. Both systems start the databases at boot, but under different user and group IDs.
set -euo pipefail
cd "$(dirname "$0")"
plain=$(bash reinstall.sh)
. ./common.sh
. ./guest.sh

databases=(postgresql-15 redis-server)
images=$cache/reinstall-databases-$({ digest_files databases.sh && echo "$plain"; } | digest)
debian=$cache/reinstall-databases-debian-$(digest <<<"$plain ${databases[*]}")
begin_build
out=$work/images root=$work/root

if [ ! -e "$debian" ]; then
  mkdir "$root"
  tar -C "$root" -xf "$plain/base.tar.zst"
  add_packages "$root" "${databases[@]}"
  mv "$root" "$debian"
fi
cp "$plain"/{linux,initrd,squashfs} "$out/"

cp -a "$debian" "$root"
rm "$root"/usr/lib/postgresql/15/lib/llvmjit.so "$root"/usr/lib/*/lib{LLVM,z3}* # unpacking is slow
rm -r "$root"/usr/lib/postgresql/15/lib/bitcode
tar -C "$root" -c . | zstd -q -1 -o "$out/base.tar.zst"

# Debian numbers service accounts in the order in which their packages are installed.
for account in postgres redis; do
  uid=$(chroot "$root" id -u $account) gid=$(chroot "$root" id -g $account)
  chroot "$root" groupmod --gid $((gid + 100)) $account
  chroot "$root" usermod --uid $((uid + 100)) $account
  chown -Rh --from="$uid" $((uid + 100)) "$root"/{etc,var}
  chown -Rh --from=":$gid" :$((gid + 100)) "$root"/{etc,var}
done
make_old_disk "$root" "$out"
end_build

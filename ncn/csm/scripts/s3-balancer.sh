# Enables the systemd units of Ceph's daemons, and configures haproxy and keepalived with the image's generators.
# keepalived comes last, because it may take over the S3 address.
set -eu
daemons=$(cephadm ls)
printf '%s\n' "$daemons" | while IFS='"' read -r _ key _ unit _; do
  case $key,$unit in
  systemd_unit,ceph-*-*@*) systemctl enable "$unit.service" ;;
  esac
done

profile=/etc/apparmor.d/usr.sbin.haproxy
if [ -e "$profile" ]; then
  if ! grep -q /etc/ceph/rgw.pem "$profile"; then
    while IFS= read -r line || [ -n "$line" ]; do
      printf '%s\n' "$line"
      case $line in
      *inet6*) printf '  /etc/ceph/rgw.pem r,\n' ;;
      esac
    done <"$profile" >/etc/apparmor.d/.haproxy
    mv /etc/apparmor.d/.haproxy "$profile"
  fi
  systemctl restart apparmor.service
fi

# The generators exit with status 0 even if they find no address.
configure() { # service, generator, file, pattern of a line with an address
  bash "/srv/cray/scripts/metal/$2" >"$3.new" </dev/null
  if ! grep -q "$4" "$3.new"; then
    printf '%s has found no address: see %s.new\n' "$2" "$3" >&2
    exit 65
  fi
  mv "$3.new" "$3"
  systemctl enable "$1"
  systemctl restart "$1"
}
configure haproxy.service generate_haproxy_cfg.sh /etc/haproxy/haproxy.cfg 'server .*\..*\..*\..*:'
configure keepalived.service generate_keepalived_conf.sh /etc/keepalived/keepalived.conf '\..*\..*\..* dev '

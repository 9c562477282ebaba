# rpmbuild built the sample-*.rpm in this directory from this file. Debian 12, rpm 4.18.0, 2026-11-20, as root:
#   for p in w.ufdio w9.gzdio w9.bzdio w6.xzdio w19.zstdio; do
#     rpmbuild -bb --define "_topdir $PWD/top" --define "_binary_payload $p" --define "_rpmfilename sample-$p.rpm" \
#       --define "_rpmdir $PWD" --define "_buildhost build" --define "__os_install_post %{nil}" \
#       --define "use_source_date_epoch_as_buildtime 1" --define "clamp_mtime_to_source_date_epoch 1" sample.spec
#   done
# with SOURCE_DATE_EPOCH=1700000000, and a umask of 022.
Name: sample
Version: 1.2
Release: 3
Summary: What a package can hold
License: MIT
BuildArch: noarch

%description
What a package can hold.

%install
cd %{buildroot}
mkdir -p opt/sample/bin opt/sample/empty "opt/sample/with blank" opt/sample/état etc var/log
printf 'one content, three names\n' >opt/sample/bin/c
ln opt/sample/bin/c opt/sample/bin/a
ln opt/sample/bin/c opt/sample/bin/b
: >opt/sample/nothing
ln opt/sample/nothing opt/sample/nothing2
ln -s bin/a opt/sample/relative
ln -s /etc/sample.conf opt/sample/absolute
ln -s ../../etc/sample.conf opt/sample/up
printf 'key=value\n' >etc/sample.conf
printf '#!/bin/sh\n' >opt/sample/bin/setuid
printf 'raw\n' >opt/sample/bin/ping
seq 1 2000 >"opt/sample/with blank/numbers"
printf 'été\n' >opt/sample/état/é
touch var/log/sample.log
find . -exec touch -h -d @1600000000 {} +

%files
%config(noreplace) %attr(0640,root,adm) /etc/sample.conf
%dir %attr(1777,root,root) /opt/sample/empty
%dir /opt/sample
%dir /opt/sample/bin
/opt/sample/bin/a
/opt/sample/bin/b
/opt/sample/bin/c
%attr(4755,sampleuser,samplegroup) /opt/sample/bin/setuid
%attr(0755,root,root) %caps(cap_net_raw,cap_net_admin=ep) /opt/sample/bin/ping
/opt/sample/nothing
/opt/sample/nothing2
/opt/sample/relative
/opt/sample/absolute
/opt/sample/up
"/opt/sample/with blank"
/opt/sample/état
%ghost /var/log/sample.log

// Package sudotest checks how many failed authentications a job causes, with real sshd, sudo,
// sudo-rs and pam_faillock. They run in a copy of a Debian 13 file system, with its own accounts.
// The ten hosts are ten loopback addresses of one sshd, so they share an account, as with LDAP.
//
//	make -C internal/test sudo
package sudotest

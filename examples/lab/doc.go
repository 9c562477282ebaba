// Package lab is a whole fake cluster on this machine's loopback: SSH servers and BMCs of nine
// nodes or of those of a real site's dumps, the boot script service, the inventory, CFS, CPS and
// the token endpoint behind one gateway, and the API of their Kubernetes, for kubectl too. Programs
// that are made for a real site run against it unchanged, in processes of their own; killing them
// never kills the lab.
//
//	l, err := lab.Start(ctx, lab.Config{Dir: "lab"}) // a boot that takes 5.5 min takes 3.3 s here
//	if err != nil {
//		return err
//	}
//	defer l.Close()
//	s, err := site.Load(l.SiteFile())                // lab/site.yaml, as any program would
//	if err != nil {
//		return err
//	}
//	defer s.Close()
//	err = ncn.Rebuild(ctx, s.NCN.Host("ncn-w001"), ncn.Worker)
//	fmt.Println(l.Violations())                      // the violated invariants, if any
//
// With [Config.Kubeadm], the cluster has no CSM, and its machines boot from the program's own boot
// server.
//
// # The directory
//
// docs/lab.md lists the files, and the requests by which other processes inject faults.
//
// Every Start makes a new cluster, with new addresses and passwords, nodes freshly installed. A
// second Start in the same directory replaces the files that are missing or no longer true; the
// client key stays, wire.jsonl is truncated, and journal/ and backups/ are left alone: a run that
// was open stays open, though its node is a new one.
//
// # A secured site
//
// With [Config.Secured], the lab keeps access as a CSM site does after its installation. The
// gateway has a certificate of a private CA, etcd requires a client certificate, and all management
// nodes are locked in HSM. Kubernetes Secrets have the client secret, etcd's certificates and the
// keys of the bucket config-data, whose objects are the files in backups/. Vault and SCSD have the
// passwords of the BMCs. The directory master/ has the files that a program finds on a master.
// site.yaml is the file of "ncnctl init csm" after [Lab.RewriteSiteFile], and does not use
// credentials.json. Its known_hosts is the copy that init makes of master/root/.ssh/known_hosts.
//
// From CSM 1.6 on, all workers are iSCSI targets of the compute nodes and of one application node.
// A lab with fewer than three workers has no iSCSI, because two must serve while one is out.
//
// # What it does not imitate
//
// For the limits of the simulation see fakessh, fakehttp, fakebmc and fakekube of this module. S3
// has no multipart uploads and no policies. Host keys and hardware are the same in every lab of the
// same layout, so nothing here is safe to be reached from elsewhere. One clock runs everything:
// [Config.Speed] divides the times of machines and of what Kubernetes, CFS and CPS do by
// themselves, not those of programs, and the BMC still forgets its boot flags after 60 real
// seconds.
//
// Where to look next: [Config] and [Start]; package site for the file; package fakes for the world
// behind it.
package lab

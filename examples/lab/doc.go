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
// # The directory
//
//	site.yaml          the site file
//	server.yaml        the configuration of examples/server
//	credentials.json   the client secret ("token"), and name and password of each BMC ("bmc/x3000c0s7b0"); mode 0600
//	id_ed25519         the key that may log in on every node; mode 0600
//	known_hosts        the nodes' host keys
//	kubeconfig         with which programs, and kubectl, reach the Kubernetes API; it holds a token; mode 0600
//	service-account-token   logs in to Vault, at the gateway's address, with the role "lab"; mode 0600
//	wire.jsonl         what was seen on the wire, one [Event] a line, in order
//	docs-csm-latest.noarch.rpm   a documentation package to install
//	journal/ backups/  what programs keep there
//
// Every Start makes a new cluster, with new addresses and passwords, nodes freshly installed. A
// second Start in the same directory replaces the files that are missing or no longer true; the
// client key stays, wire.jsonl begins anew, and journal/ and backups/ are left alone: a run that
// was open stays open, though its node is a new one.
//
// # A stock site
//
// With [Config.Stock], the lab keeps access as a CSM site does after its installation. The gateway
// has a certificate of a private CA, etcd requires a client certificate, and all management nodes
// are locked in HSM. Kubernetes Secrets have the client secret, etcd's certificates and the keys of
// the bucket config-data, whose objects are the files in backups/. Vault and SCSD have the
// passwords of the BMCs. The directory master/ has the files that a program finds on a master.
// site.yaml is the file of "ncnctl init csm" after [Lab.RewriteSiteFile], and does not use
// credentials.json. Its known_hosts is the copy that init makes of master/root/.ssh/known_hosts.
//
// From CSM 1.6 on, all workers are iSCSI targets of the compute nodes and of one application node.
// A lab with fewer than three workers has no iSCSI, because two must serve while one is out.
//
// # The control endpoint
//
// Under these paths, the gateway lets programs look at the lab and change the lab, without a token.
// The gateway listens on loopback only.
//
//	POST /oauth/token  a bearer token for examples/server, a signed JWT, for the credential "token"; GET /oauth/keys: its keys
//	GET  /lab/        {"dir":"/home/…/lab"}
//	GET  /lab/check   {"breaches":[{"invariant":"I7","detail":"…"}]}: what [Lab.Violations] returns
//	GET  /lab/nodes   {"nodes":[{"name":"ncn-w001","generation":1,"bootID":"…","image":"…","power":"on","up":true,
//	                  "finished":true,"armed":false}, …]}: an array of [Node]
//	POST /lab/fault   arms a [Fault]: {"op":"power.set","host":"ncn-w001","kind":"ignore"}; 204, or 400 with {"error":"…"}
//	GET  /lab/fault   {"unfired":["…"]}: the armed faults that no call has met
//	POST /lab/budget  makes a disruption budget, as somebody at the site does: a [Budget], such as {"namespace":"services",
//	                  "name":"web","labels":{"app":"web"},"maxUnavailable":"0"}; 204 or 400. DELETE takes it away
//	POST /lab/cordon  cordons a node as an administrator does: a [Cordon], {"node":"ncn-w001","by":"ops"}; 204 or 400. DELETE
//	                  uncordons it, whoever cordoned it
//	POST /lab/lock    locks a BMC in HSM as an administrator does: a [Lock], {"node":"ncn-w001","by":"alice"}; 204 or 400. DELETE
//	                  unlocks it
//	POST /lab/replace replaces a mainboard or disks: a [Replacement], {"node":"ncn-w001","part":"disks"}; 204 or 400
//	POST /lab/break   makes a boot image unbootable: a [BrokenImage], {"image":"boot-images/IMAGE_ID"}; 204 or 400
//
// The GET requests change nothing, and use up no armed fault.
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

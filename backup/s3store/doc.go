// Package s3store stores backups in an S3 bucket, on AWS or on a compatible server (Ceph RGW,
// MinIO, versitygw).
//
//	store := s3store.New(s3store.Config{
//		Endpoint:    "https://rgw-vip.nmn",
//		Region:      "default",
//		Bucket:      "config-data",
//		PathStyle:   true,
//		HTTP:        &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: site}}},
//		Credentials: vault, // provides the credential "s3"
//	})
//	if err := backup.CheckStoreRoundTrip(ctx, store); err != nil {
//		return err
//	}
//	m, err := backup.Create(ctx, store, prefix, info, write)
//
// Large archives are uploaded in parts, with memory for only a few parts. A failed or canceled
// upload is aborted immediately, and an upload left by a killed process is aborted after a day.
// Objects are never replaced: Put checks whether the key exists, and writes with If-None-Match.
// Each object is marked with the Put that wrote it, so that Put can find out after a lost response
// whether the object was stored.
//
// # Public buckets
//
// Put refuses a public bucket. Before the first Put into a top-level directory, and again after ten
// minutes, the store writes a harmless object ("public-access-probe~…") next to the key, tries to
// read it without credentials, and deletes it. A successful read means public and a denied one
// private, regardless of the reported policy. A bucket whose ACL grants anything to AllUsers or
// AuthenticatedUsers is refused too. The probe cannot see access that is open only to other
// networks.
//
// # Differences between servers
//
//	                        AWS   Ceph RGW        MinIO         versitygw 1.8  what is done here
//	checksums in trailers   yes   breaks, old     breaks, old   yes            none are sent: Content-MD5 (over TLS) or the signed SHA-256 of the body detects damage
//	If-None-Match, object   yes   newer releases  yes           yes            the key is checked first; the header is sent, unless the server refuses it
//	If-None-Match, upload   yes   newest          newer         yes            the same; without the header, two simultaneous Puts succeed, and the later object stays
//	uploads by prefix       yes   yes             exact key     yes            Put finds no stale ones on MinIO, which removes them itself after a while
//
// versitygw and Ceph RGW 16.2 are tested. The other columns come from those projects' documentation
// and issues (ceph/ceph pull request 64830, minio/minio issue 20989), and vary by release.
package s3store

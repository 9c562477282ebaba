// Package s3store stores backups in an S3 bucket, on AWS or on a compatible server (Ceph RGW, MinIO, versitygw).
//
//	store := s3store.New(s3store.Config{
//		Endpoint:    "https://rgw-vip.nmn",
//		Region:      "default",
//		Bucket:      "config-data",
//		PathStyle:   true,
//		HTTP:        &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: site}}},
//		Credentials: vault, // answers for the name "s3"
//	})
//	if err := backup.CheckStore(ctx, store); err != nil {
//		return err
//	}
//	m, err := backup.Create(ctx, store, prefix, info, write)
//
// Large archives are uploaded in parts, with memory for only a few parts. A failed or canceled upload is aborted at once, the
// upload of a killed process after a day. Objects are never replaced: Put checks whether the key exists, and writes with
// If-None-Match. Each object is marked with the Put that wrote it, so that Put can find out after a lost answer whether the
// object was stored. Put refuses a bucket that it can see to be public. Not every server tells: see the table.
//
// # Dialects
//
//	                        AWS   Ceph RGW        MinIO         versitygw 1.8  what is done here
//	checksums in trailers   yes   breaks, old     breaks, old   yes            none are sent: Content-MD5 (over TLS) or the signed SHA-256 of the body detects damage
//	If-None-Match, object   yes   newer releases  yes           yes            the key is checked first; the header is sent, unless the server refuses it
//	If-None-Match, upload   yes   newest          newer         yes            the same; without the header, two simultaneous Puts succeed, and the later object stays
//	uploads by prefix       yes   yes             exact key     yes            Sweep finds none on MinIO, which removes them itself after a while
//	public or not           yes   yes             policy only   policy, ACL    a bucket whose access cannot be read is accepted: check it yourself
//
// The versitygw column is tested. The other columns are from the documentation and issues of those projects (ceph/ceph pull
// request 64830, minio/minio issue 20989), and vary by release.
package s3store

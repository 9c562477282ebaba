// Package s3content serves the files of package bootsrv from an S3 bucket, so that several servers
// share the same files. The package implements [bootsrv.Content] and [bootsrv.Storer].
//
//	content := s3content.New(s3content.Config{
//		Endpoint:    "https://rgw-vip.nmn",
//		Bucket:      "boot-content",
//		PathStyle:   true,
//		HTTP:        &http.Client{Transport: site}, // CA bundle
//		Credentials: vault,                         // looked up as "s3"
//	})
//	server := bootsrv.New(bootsrv.Config{Content: content, Nodes: nodes})
//
// Objects are named as in [bootsrv.Content], below Config.Prefix: "kickstarts/compute.ks". To
// change a file, upload the object (`aws s3 cp`); all servers use the new version within two
// seconds.
//
// Small objects are cached in memory. At most once a second, a request checks with the store
// whether the object has changed (If-None-Match). Large objects are streamed. A broken stream is
// resumed if the object still has the same version, and fails otherwise.
//
// The credentials need s3:GetObject and s3:ListBucket, and s3:PutObject to store converted
// packages. The settings for older stores are those of package s3store, whose documentation has the
// table.
package s3content

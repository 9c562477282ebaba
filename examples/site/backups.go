package site

import (
	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/backup/agecrypt"
	"github.com/ncnkit/lifecycle/backup/dirstore"
	"github.com/ncnkit/lifecycle/backup/s3store"
)

// Retain selects the backups of a node that stay after a new one was verified. A backup stays if
// either field selects it, and the newest good one always does: see ncn.Site.Retain.
type Retain struct {
	Last   int      `json:"last,omitempty"`  // number of the newest good backups
	Within Duration `json:"within,omitzero"` // age, counted from the newest good backup, such as 720h
}

// Encrypt has new backups encrypted with age: see package agecrypt. The private keys are the
// password of the credential "age", one per line. Keep a copy of them outside the cluster.
type Encrypt struct {
	Recipients []string `json:"recipients"` // public keys, as age-keygen prints them
}

func (f *File) checkBackups(wrong *faults) {
	switch hasStore := f.Backups != "" || f.S3 != nil; {
	case f.Backups != "" && f.S3 != nil, !hasStore && (f.Gateway != "" || f.Retain != nil || f.Encrypt != nil):
		wrong.add("give either backups, a directory, or s3, a bucket")
	case f.S3 != nil && f.S3.Bucket == "":
		wrong.add("s3.bucket is missing: want the bucket's name")
	}
	if r := f.Retain; r != nil && (r.Last < 0 || r.Within.Duration < 0 || *r == Retain{}) {
		wrong.add("retain needs a positive last or within, such as {last: 5, within: 720h}")
	}
	if e := f.Encrypt; e != nil {
		if err := agecrypt.CheckRecipients(e.Recipients); err != nil {
			wrong.add("encrypt.recipients: %v", err)
		}
	}
}

// addBackups makes the store of backups, if the file names one.
func (s *Site) addBackups(secrets lifecycle.Credentials) {
	f := s.File
	if f.Backups != "" {
		s.NCN.Backups = dirstore.New(dirstore.Config{Dir: f.Backups})
	}
	if b := f.S3; b != nil {
		s.S3 = s3store.New(s3store.Config{
			Endpoint: b.Endpoint, Region: b.Region, Bucket: b.Bucket, Prefix: b.Prefix, PathStyle: b.PathStyle,
			PlainHTTP: b.PlainHTTP, Credentials: secrets,
		})
		s.NCN.Backups = s.S3
	}
	if e := f.Encrypt; e != nil {
		s.NCN.Backups = agecrypt.New(s.NCN.Backups, agecrypt.Config{Recipients: e.Recipients, Identities: secrets})
	}
	if r := f.Retain; r != nil {
		s.NCN.Retain = &backup.Keep{Last: r.Last, Within: r.Within.Duration}
	}
}

package sitefile

import (
	"cmp"
	"io"
	"net/url"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job/rollout"
	"github.com/ncnkit/lifecycle/journal"
	"github.com/ncnkit/lifecycle/journal/etcdjournal"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// JournalEtcd is the etcd that several controllers share as their journal: see
// docs/guides/server.md. https URLs need the credentials "journal-client" and
// "journal-ca".
type JournalEtcd struct {
	Endpoints []string           `json:"endpoints"`        // client URLs of all members
	Prefix    string             `json:"prefix,omitempty"` // key prefix. Default: /lifecycle/<cluster>/
	Lease     lifecycle.Duration `json:"lease,omitzero"`   // until an unreachable controller loses its jobs. Default: 15s
}

func (f *File) journalEtcdConfig(secrets lifecycle.Credentials) etcdjournal.Config {
	e := f.JournalEtcd
	return etcdjournal.Config{
		Endpoints: e.Endpoints, Lease: time.Duration(e.Lease), Credentials: secrets,
		Prefix: cmp.Or(e.Prefix, etcdjournal.DefaultPrefix+url.PathEscape(f.Cluster)+"/"),
	}
}

func (f *File) validateJournalSettings(errs *fieldErrors) {
	switch {
	case f.JournalEtcd == nil && f.Journal == "":
		errs.add("journal is missing: give a directory for the records of jobs, as in journal: journal")
	case f.JournalEtcd == nil:
	case f.Journal != "":
		errs.add("journalEtcd conflicts with journal: set either journal or journalEtcd")
	case f.isStandalone():
		errs.add("journalEtcd is for several controllers, but the locks of standalone hosts are in a file on one " +
			"machine: give these hosts a site file with journal: DIRECTORY")
	default:
		if err := f.journalEtcdConfig(nil).Check(); err != nil {
			errs.add("journalEtcd: %v", err)
		}
	}
}

// newJournal returns the journal, and for etcd also the store of the host keys.
func (f *File) newJournal(secrets lifecycle.Credentials) (journal.Journal, sshrun.HostKeyStore) {
	if f.JournalEtcd == nil {
		return journal.NewDir(f.Journal), nil
	}
	j := etcdjournal.New(f.journalEtcdConfig(secrets))
	return j, j
}

// jobPollInterval returns the polling interval for jobs. With etcd it is at most half the lease, so
// that a takeover takes less than two lease periods.
func (f *File) jobPollInterval() time.Duration {
	poll := cmp.Or(time.Duration(f.Poll), rollout.DefaultPollInterval)
	if f.JournalEtcd == nil {
		return poll
	}
	return min(poll, cmp.Or(time.Duration(f.JournalEtcd.Lease), etcdjournal.DefaultLease)/2)
}

func (s *Site) closeJournal() error {
	if j, ok := s.Journal.(io.Closer); ok {
		return j.Close()
	}
	return nil
}

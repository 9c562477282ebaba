package bss

import (
	"context"
	"encoding/json"
	"regexp"

	"github.com/ncnkit/lifecycle"
)

// Global is the name of the entry whose meta-data applies to all nodes.
const Global = "Global"

// The endpoints for which the service records a node's last fetch.
const (
	BootScript = "bootscript" // the node is booting over the network
	UserData   = "user-data"  // the node's cloud-init has started
)

// Entry is the boot configuration of one host, or of "Global" (BSS, pkg/bssTypes). Empty scalars
// and lists are omitted on the wire.
type Entry struct {
	Hosts     []string  `json:"hosts,omitempty"`
	MACs      []string  `json:"macs,omitempty"`
	NIDs      []int32   `json:"nids,omitempty"`
	Params    string    `json:"params,omitempty"`
	Kernel    string    `json:"kernel,omitempty"`
	Initrd    string    `json:"initrd,omitempty"`
	CloudInit CloudInit `json:"cloud-init,omitzero"`
}

// CloudInit is the cloud-init part of an [Entry]. Numbers inside keep their text, as [json.Number].
type CloudInit struct {
	MetaData  map[string]any `json:"meta-data,omitempty"`
	UserData  map[string]any `json:"user-data,omitempty"`
	PhoneHome PhoneHome      `json:"phone-home,omitzero"`
}

// PhoneHome is the data that a node reports at the end of its first boot (cloud-init's phone_home
// module).
type PhoneHome struct {
	RSA        string `json:"pub_key_rsa,omitempty"`
	ECDSA      string `json:"pub_key_ecdsa,omitempty"`
	ED25519    string `json:"pub_key_ed25519,omitempty"`
	InstanceID string `json:"instance_id,omitempty"`
	Hostname   string `json:"hostname,omitempty"`
	FQDN       string `json:"fqdn,omitempty"`
}

// Patch is a partial write of one entry. Empty scalars are ignored, because BSS cannot clear them.
// CloudInit is an RFC 7386 merge patch, except that null for the whole meta-data or user-data is
// ignored too.
type Patch struct {
	Host      string
	Params    string
	Kernel    string
	Initrd    string
	CloudInit json.RawMessage // nil is ignored
}

// API is the raw interface of the service. Writes are not verified, and concurrent writes can
// overwrite each other: use [Update] instead. Implementations are safe for concurrent use and pass
// bsstest.Run. Callers may change returned entries.
//
// API may gain methods before v1: see "Compatibility" in docs/limits.md.
type API interface {
	// Get returns the entry of host (an xname or "Global"), or a NotFound error. A name that
	// [CheckHostName] refuses is Invalid.
	Get(ctx context.Context, host string) (Entry, error)
	// Patch changes parts of the entry of p.Host, or returns a NotFound error. Unknown means that
	// the response was lost, so the write may have happened.
	Patch(ctx context.Context, p Patch) error
	// Put creates or replaces a whole entry; fields that are empty in e are deleted. An e without
	// exactly one host is Invalid.
	Put(ctx context.Context, e Entry) error
	// LastFetchTime returns when host last fetched the endpoint ([BootScript], [UserData]), in Unix
	// seconds; 0 means never. Any other endpoint is Invalid.
	LastFetchTime(ctx context.Context, host, endpoint string) (int64, error)
	// Lock acquires this client's lock for host, waiting until it is free or ctx ends. [Update]
	// holds the lock, so that updates through one client do not overwrite each other. The other
	// methods ignore it.
	Lock(ctx context.Context, host string) (unlock func(), err error)
}

var (
	hostNamePattern  = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$`)
	nodeXNamePattern = regexp.MustCompile(`^x[0-9]+c[0-9]+s[0-9]+b[0-9]+n[0-9]+$`)
)

// CheckHostName returns an Invalid error unless host names exactly one entry. For example, the
// service reads "a,b" as two names.
func CheckHostName(host string) error {
	if hostNamePattern.MatchString(host) {
		return nil
	}
	return lifecycle.Invalid.Errorf("%q is not the name of an entry: expected an xname such as x3000c0s7b0n0, or %s",
		host, Global)
}

func errNilEntry() error { return lifecycle.Invalid.Errorf("the entry is nil: pass the one to change") }

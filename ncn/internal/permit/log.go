package permit

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/ncn/internal/boot"
	"github.com/ncnkit/lifecycle/ncn/internal/files"
)

const (
	rootPrefix    = "ncn-permits/"
	maxEntryBytes = 1 << 20
)

// Log is the log of one node's permits.
type Log struct {
	Store backup.Store
	Node  lifecycle.Node
	// LastFetch queries the installer for the node's last network boot. It may be nil if the log is
	// only read.
	LastFetch func(context.Context) (int64, error)
	// MissesBoots is true if the node boots from its disks, which LastFetch does not show.
	MissesBoots bool
	// IsRefused reports whether the installer confirms that a run's order has written nothing, and
	// never will. It may be nil.
	IsRefused func(ctx context.Context, run string) bool
}

// entry is the content of one object in the store. The checksum detects corruption.
type entry struct {
	Permit json.RawMessage `json:"permit"`
	SHA256 string          `json:"sha256"`
}

func checksum(data []byte) string { return fmt.Sprintf("%x", sha256.Sum256(data)) }

func (l Log) keyOf(serial int) string {
	return fmt.Sprintf("%s%s/%08d.json", rootPrefix, l.Node.Name, serial)
}

// NewestSerials returns the serial of the newest entry, for each node that has one.
func NewestSerials(ctx context.Context, store backup.Store) (map[string]int, error) {
	return listNewestSerials(ctx, store, rootPrefix)
}

func listNewestSerials(ctx context.Context, store backup.Store, prefix string) (map[string]int, error) {
	objects, err := store.List(ctx, prefix)
	serials := map[string]int{}
	for _, o := range objects {
		node := path.Base(path.Dir(o.Key))
		if serial, err := strconv.Atoi(strings.TrimSuffix(path.Base(o.Key), ".json")); err == nil {
			serials[node] = max(serials[node], serial)
		}
	}
	return serials, err
}

// Read returns the newest permit and queries the installer to find out whether the node has booted
// under it. If the installer cannot be queried, Read returns the permit with HasBooted set,
// together with the error.
func (l Log) Read(ctx context.Context) (State, error) {
	p, err := l.readNewest(ctx, Permit{})
	if err != nil {
		return State{Permit: p}, err
	}
	if p.Serial == 0 || p.Stage == Spent {
		return State{Permit: p}, nil
	}
	if p.Installation != Unknown && l.IsRefused != nil && l.IsRefused(ctx, p.Run) {
		return State{Permit: p}, nil
	}
	hasBooted, err := l.HasBootedSince(ctx, p.LastFetch)
	return State{p, hasBooted}, err
}

// ReadExtract returns the record in the newest permit, or the zero value.
func (l Log) ReadExtract(ctx context.Context) (files.Extract, error) {
	p, err := l.readNewest(ctx, Permit{})
	return p.Record, err
}

// ListLastBackups returns the prefixes of the backups that the node's newest installation relied
// on. It includes those of later permits, in case one led to an unrecorded installation.
func (l Log) ListLastBackups(ctx context.Context) (prefixes []string, err error) {
	serials, err := listNewestSerials(ctx, l.Store, rootPrefix+l.Node.Name+"/")
	if err != nil {
		return nil, err
	}
	for serial := serials[l.Node.Name]; serial > 0; serial-- {
		p, err := l.readEntry(ctx, serial)
		if errors.Is(err, lifecycle.NotFound) { // a bucket's expiration rule removes old entries
			break
		}
		if err != nil {
			return nil, err
		}
		prefixes = append(prefixes, p.Record.Prefix, p.Backup)
		if p.Stage == Spent {
			break
		}
	}
	return prefixes, nil
}

// HasBootedSince reports whether the node has booted from the network since an earlier fetch of its
// boot script, or may have.
func (l Log) HasBootedSince(ctx context.Context, lastFetch int64) (bool, error) {
	if l.LastFetch == nil || lastFetch == boot.FetchUnknown {
		return true, nil
	}
	last, err := l.LastFetch(ctx)
	if err != nil {
		return true, err
	}
	return last != lastFetch, nil
}

// IsObservationOutdated is like HasBootedSince, for a permit or consent that was given at
// givenAt. If the installer does not track boots, the permit or consent is valid for
// ObservationLifetime.
func (l Log) IsObservationOutdated(ctx context.Context, lastFetch int64, givenAt time.Time) (bool, error) {
	if lastFetch == boot.FetchUnknown {
		return time.Since(givenAt) > ObservationLifetime, nil
	}
	return l.HasBootedSince(ctx, lastFetch)
}

// HasConsentExpired reports whether an unreachable node may have been in service, unnoticed, since
// consent was given.
func (l Log) HasConsentExpired(givenAt time.Time) bool {
	return l.MissesBoots && time.Since(givenAt) > ObservationLifetime
}

// readNewest returns the newest entry. Entries never change, so it returns known without reading it
// again if that is still the newest.
func (l Log) readNewest(ctx context.Context, known Permit) (Permit, error) {
	serials, err := listNewestSerials(ctx, l.Store, rootPrefix+l.Node.Name+"/")
	serial := serials[l.Node.Name]
	switch {
	case err != nil:
		return Permit{}, err
	case serial == 0:
		return Permit{}, nil
	case serial == known.Serial && known.Stage != Damaged:
		return known, nil
	}
	return l.readEntry(ctx, serial)
}

func (l Log) readEntry(ctx context.Context, serial int) (Permit, error) {
	body, err := l.Store.Get(ctx, l.keyOf(serial))
	if err != nil {
		return Permit{}, err
	}
	defer body.Close()
	data, err := io.ReadAll(io.LimitReader(body, maxEntryBytes))
	if err != nil {
		return Permit{}, err
	}
	return decodeEntry(data, serial), nil
}

func decodeEntry(data []byte, serial int) Permit {
	var e entry
	var p Permit
	isIntact := json.Unmarshal(data, &e) == nil && e.SHA256 == checksum(e.Permit)
	if !isIntact || json.Unmarshal(e.Permit, &p) != nil || p.Serial != serial {
		return Permit{Serial: serial, Stage: Damaged}
	}
	return p
}

// append stores p under its serial, unless another run has done so first.
func (l Log) append(ctx context.Context, p Permit) error {
	text, err := json.Marshal(p)
	if err != nil {
		return err
	}
	data, err := json.Marshal(entry{text, checksum(text)})
	if err != nil {
		return err
	}

	err = l.Store.Put(ctx, l.keyOf(p.Serial), bytes.NewReader(append(data, '\n')))
	if errors.Is(err, lifecycle.Conflict) {
		// The store may have retried the request, in which case the existing entry is ours.
		stored, readErr := l.readNewest(ctx, Permit{})
		if readErr == nil && stored.Run == p.Run && stored.Stage == p.Stage {
			return nil
		}
	}
	return err
}

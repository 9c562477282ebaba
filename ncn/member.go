package ncn

import (
	"archive/tar"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/etcd"
)

// PrepareEtcd prepares a master to join etcd again at its next boot: a snapshot is saved, the node's member is removed, etcd is
// stopped on the node, and a new member is added, which starts at the next boot. Until then, etcd has no redundancy. [Rebuild]
// does the same, in two parts: right before the erasing, and right before the node is turned on.
//
// For a worker there is nothing to do.
//
// Errors: Precondition (the node is a storage node; another master or member needs repair), Conflict, Unavailable, Unknown.
func PrepareEtcd(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.PrepareEtcd", OpPrepareEtcd, opts)
}

// Member is a master's member of etcd at planning. The journal keeps it as JSON.
type Member struct {
	Peer string `json:"peer"`         // peer URL
	ID   string `json:"id,omitempty"` // hexadecimal; empty if the member had left or never started
	// Tolerance is the number of further members that could fail at planning, and Lowest the number until the node is back.
	Tolerance int `json:"tolerance"`
	Lowest    int `json:"lowest"`
}

func (w *work) member() etcd.Member {
	m := etcd.Member{Name: w.facts.Node.Name, Peer: w.facts.Etcd.Peer}
	m.ID, _ = strconv.ParseUint(w.facts.Etcd.ID, 16, 64)
	return m
}

// gatherMember reads the node's member, and refuses if etcd cannot do without the node.
func (w *work) gatherMember(ctx context.Context) error {
	node := w.facts.Node.Name
	peers, err := w.peers(ctx)
	if err != nil {
		return err
	}
	members, err := w.site.Etcd.Members(ctx)
	if err != nil {
		return err
	}
	w.facts.Etcd = &Member{Peer: peers[node]}
	m, err := etcd.Find(members, node, peers[node])
	switch {
	case errors.Is(err, lifecycle.NotFound):
		m = w.member()
	case err != nil:
		return err
	case m.Name != "":
		w.facts.Etcd.ID = strconv.FormatUint(m.ID, 16)
	}
	now, while := etcd.Forecast(members, []etcd.Member{m})
	w.facts.Etcd.Tolerance, w.facts.Etcd.Lowest = now, while[0]
	return etcd.MayLeave(members, m)
}

// peers returns the peer URLs of all masters, by name. A master that boots expects exactly these members.
func (w *work) peers(ctx context.Context) (map[string]string, error) {
	global, err := w.site.BSS.Get(ctx, bss.Global)
	if err != nil {
		return nil, err
	}
	nodes, err := w.site.Inventory.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	records, _ := bss.GetMeta(global, "host_records")
	all, _ := records.([]any)
	peers := map[string]string{}
	for _, n := range nodes {
		if n.Role != lifecycle.Master {
			continue
		}
		at := slices.IndexFunc(all, func(r any) bool {
			record, _ := r.(map[string]any)
			aliases, _ := record["aliases"].([]any)
			return slices.Contains(aliases, any(n.Name+".nmn"))
		})
		if at < 0 {
			return nil, lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", n.Name, "BSS has no address for %s.nmn: add it to host_records in the meta-data of Global", n.Name)
		}
		peers[n.Name] = fmt.Sprintf("https://%v:2380", all[at].(map[string]any)["ip"])
	}
	return peers, nil
}

// snapshotStep saves a snapshot of all keys of etcd in the site's store, under the host name "etcd".
func (w *work) snapshotStep() lifecycle.Step {
	prefix := backup.Prefix("etcd", w.facts.Planned, w.facts.Plan)
	return lifecycle.Step{
		ID: "etcd-snapshot", Effect: lifecycle.Idempotent, Timeout: backupTimeout, Summary: "keep a snapshot of etcd in " + prefix,
		Done: func(ctx context.Context) (bool, error) {
			_, err := backup.Verify(ctx, w.site.Backups, prefix, w.site.BackupOptions...)
			if errors.Is(err, lifecycle.NotFound) || errors.Is(err, lifecycle.Precondition) {
				return false, nil
			}
			return err == nil, err
		},
		Do: func(ctx context.Context) error {
			info := backup.Info{Host: "etcd", Run: w.facts.Plan, Created: w.facts.Planned}
			_, err := backup.Create(ctx, w.site.Backups, prefix, info, func(ctx context.Context, out io.Writer) ([]string, error) {
				return nil, w.snapshot(ctx, out)
			}, w.site.BackupOptions...)
			if err == nil {
				_, err = backup.Verify(ctx, w.site.Backups, prefix, w.site.BackupOptions...)
			}
			return err
		},
	}
}

// snapshot writes a tar archive with a complete snapshot. A tar header contains the size, so the snapshot is first written to a
// temporary file, which is already unlinked.
func (w *work) snapshot(ctx context.Context, out io.Writer) error {
	f, err := os.CreateTemp("", "etcd-snapshot-")
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if err := os.Remove(f.Name()); err != nil {
		return err
	}
	if err := w.site.Etcd.Snapshot(ctx, f); err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	size, err := etcd.CheckSnapshot(f)
	if err != nil {
		return err
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return err
	}
	archive := tar.NewWriter(out)
	if err := archive.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: "etcd-snapshot.db", Mode: 0o600, Size: size, ModTime: w.facts.Planned}); err != nil {
		return err
	}
	if _, err := io.Copy(archive, f); err != nil {
		return err
	}
	return archive.Close()
}

// leaveStep removes the node from etcd. This makes the node's data worthless, so all checks for the erasing are made before.
func (w *work) leaveStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "etcd-leave", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: fmt.Sprintf("take %s out of etcd, which tolerates %d more failures now, and %d until the node is back",
			w.facts.Node.Name, w.facts.Etcd.Tolerance, w.facts.Etcd.Lowest),
		Done: func(ctx context.Context) (bool, error) {
			if w.facts.Etcd.ID == "" {
				return true, nil
			}
			members, err := w.site.Etcd.Members(ctx)
			return err == nil && !slices.ContainsFunc(members, func(m etcd.Member) bool { return m.ID == w.member().ID }), err
		},
		Before: func(ctx context.Context) error {
			if w.needs.has(disks) {
				if err := w.notFirstMaster(ctx); err != nil {
					return err
				}
				return w.mayErase(ctx)
			}
			if err := w.outage().gate.CanSpare(ctx, w.facts.Node); err != nil {
				return err
			}
			return w.asPlanned(ctx)
		},
		Do: func(ctx context.Context) error { return etcd.Leave(ctx, w.site.Etcd, w.member()) },
	}
}

// outOfEtcd refuses to erase a voting member of etcd.
func (w *work) outOfEtcd(ctx context.Context) error {
	members, err := w.site.Etcd.Members(ctx)
	if err != nil {
		return err
	}
	m, err := etcd.Find(members, w.facts.Node.Name, w.facts.Etcd.Peer)
	switch {
	case errors.Is(err, lifecycle.NotFound):
		return nil
	case err == nil && m.Name != "":
		if lifecycle.InDryRun(ctx) && w.needs.has(newBackup) {
			return lifecycle.NotYet
		}
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.Wipe", w.facts.Node.Name, "the node is a member of etcd; prepare it first (operation etcd-prepare)")
	}
	return err
}

func (w *work) stopEtcdStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "etcd-stop", Effect: lifecycle.Idempotent, Summary: "stop etcd on " + w.facts.Node.Name,
		Before: w.asPlanned,
		Do: func(ctx context.Context) error {
			return w.changeNode(ctx, "ncn.etcd-stop")
		},
	}
}

func (w *work) joinStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "etcd-join", Effect: lifecycle.Idempotent, Timeout: settleTimeout,
		Summary: "add " + w.facts.Node.Name + " to etcd as a new member, which starts when the node boots",
		Done: func(ctx context.Context) (bool, error) {
			members, err := w.site.Etcd.Members(ctx)
			old := w.member()
			return err == nil && slices.ContainsFunc(members, func(m etcd.Member) bool { return m.Peer == old.Peer && m.ID != old.ID }), err
		},
		Do: func(ctx context.Context) error {
			old := w.member()
			if _, err := etcd.Join(ctx, w.site.Etcd, old.Peer, old.ID); err != nil {
				return err
			}
			return w.expected(ctx)
		},
	}
}

// expected refuses if the members of etcd differ from BSS's list of masters, because the etcd of a booting master would then exit
// at once.
func (w *work) expected(ctx context.Context) error {
	peers, err := w.peers(ctx)
	if err != nil {
		return err
	}
	members, err := w.site.Etcd.Members(ctx)
	if err != nil {
		return err
	}
	var want, got []string
	for _, peer := range peers {
		want = append(want, peer)
	}
	for _, m := range members {
		got = append(got, m.Peer)
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(want, got) {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.Rebuild", w.facts.Node.Name,
			"the members of etcd are %s, and BSS has the masters %s; a master that boots joins only if both are the same: correct the wrong one",
			strings.Join(got, ", "), strings.Join(want, ", "))
	}
	return nil
}

// memberAtEnd handles a master that this run removed from etcd and that is not back. A master that was not erased joins again,
// without its old data. If the node is not a healthy member within 2 minutes, the run ends NeedsHuman.
func (w *work) memberAtEnd() lifecycle.Step {
	node := w.facts.Node.Name
	return lifecycle.Step{
		ID: "etcd-at-end", Effect: lifecycle.Idempotent, Timeout: settleTimeout, Summary: "if " + node + " has left etcd and was not erased, have it join again",
		Do: func(ctx context.Context) error {
			if left := lifecycle.LastRecord(ctx, "etcd-leave"); left.Type == "" {
				return nil
			}
			members, err := w.site.Etcd.Members(ctx)
			if err != nil {
				return err
			}
			m, err := etcd.Find(members, node, w.facts.Etcd.Peer)
			if err != nil && !errors.Is(err, lifecycle.NotFound) || m.Name != "" {
				return err
			}
			if !w.mayBeErased(ctx) {
				if err := w.joinAgain(ctx); err != nil {
					return err
				}
			}
			if err := w.outage().gate.WaitMember(ctx, w.facts.Node, 2*time.Minute); err != nil {
				return lifecycle.Errorf(lifecycle.Precondition, "ncn.Rebuild", node, "the node has left etcd, and is not back, so that no other master may fail; rebuild the node again: %w", err)
			}
			return nil
		},
	}
}

// joinAgain starts etcd on a node that still runs its old system.
func (w *work) joinAgain(ctx context.Context) error {
	if err := w.asPlanned(ctx); err != nil {
		return err
	}
	old := w.member()
	if _, err := etcd.Join(ctx, w.site.Etcd, old.Peer, old.ID); err != nil {
		return err
	}
	return w.changeNode(ctx, "ncn.etcd-restart", w.facts.Node.XName, w.facts.UUID, w.facts.Boot, w.token(ctx))
}

func (w *work) noMemberStep() lifecycle.Step {
	return lifecycle.Step{
		ID: "etcd-member", Effect: lifecycle.Read, Summary: "nothing: " + w.facts.Node.Name + " is a worker, and no member of etcd",
		Do: func(context.Context) error { return nil },
	}
}

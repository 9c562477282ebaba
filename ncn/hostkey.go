package ncn

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// HostKeySource selects what vouches for the SSH host key of a reinstalled node. With each source,
// the run must have turned the node off and on, the node must have fetched its boot script, and the
// machine must report the expected xname and DMI UUID on a new boot. See SECURITY.md.
//
// A plan that erases a node is refused as Precondition if the source does not vouch for the node's
// current key.
type HostKeySource string

const (
	// HostKeyFirstBoot (the default) accepts the key of the machine that answers at the node's
	// address. It needs nothing from the site.
	HostKeyFirstBoot HostKeySource = "first-boot"
	// HostKeyAnnounced accepts only a key that the node has posted to /phone-home of BSS. The images
	// of CSM 1.2 to 1.6 post nothing: the site must add a command to runcmd.
	HostKeyAnnounced HostKeySource = "announced"
	// HostKeyCA accepts only a certificate of a host CA that Site.Exec trusts, and stores no key.
	HostKeyCA HostKeySource = "ca"
)

// Check refuses an unknown source as Invalid. The empty source means [HostKeyFirstBoot].
func (s HostKeySource) Check() error {
	switch s {
	case "", HostKeyFirstBoot, HostKeyAnnounced, HostKeyCA:
		return nil
	}
	return lifecycle.Errorf(lifecycle.Invalid, "", "", "unknown host key source %q: want %s, %s or %s",
		s, HostKeyFirstBoot, HostKeyAnnounced, HostKeyCA)
}

// HostKeyChange is the part of a plan that permits a new host key. If the node does not answer at
// planning, Old and UUID come from earlier runs in the journal, and may be empty.
type HostKeyChange struct {
	Source HostKeySource `json:"source"`
	Old    string        `json:"old,omitempty"`  // SHA-256 fingerprint of the old key
	UUID   string        `json:"uuid,omitempty"` // DMI UUID that the machine with the new key must report
}

const verifyKeyAdvice = "compare the key with the node's console, and add it to the known hosts if it matches"

// planHostKeyChange returns nil if the plan leads to no new installation. It refuses a plan whose
// new host key could not be accepted.
func planHostKeyChange(ctx context.Context, w *work) (*HostKeyChange, error) {
	erases, boots, node := w.needs.has(disks), w.facts.Previous != nil, w.facts.Node
	if !erases && !boots {
		return nil, nil
	}
	id := w.inspected
	answers := id.Boot != ""
	if !w.installs() {
		return nil, nil
	}
	if err := w.site.HostKeys.Check(); err != nil {
		return nil, err
	}
	if _, keeps := w.site.Exec.(lifecycle.HostKeyKeeper); boots && !keeps && id.HostKey != "" && !id.Certified {
		return nil, lifecycle.Errorf(lifecycle.Invalid, "ncn.plan", "",
			"Site.Exec could not store the node's new host key; implement lifecycle.HostKeyKeeper")
	}
	change := HostKeyChange{Old: fingerprint(id.HostKey), UUID: id.UUID}
	if !answers && !isNil(w.site.Journal) {
		runs, err := w.site.runsOf(ctx, node.Name)
		if err != nil {
			return nil, err
		}
		change = recallHostKey(runs)
		id.Certified = change.Source == HostKeyCA
	}
	change.Source = cmp.Or(w.site.HostKeys, HostKeyFirstBoot)
	return &change, w.site.checkHostKeySource(ctx, node, id)
}

// recallHostKey returns what the runs of a node, oldest first, last saw of its machine.
func recallHostKey(runs [][]lifecycle.Record) (last HostKeyChange) {
	for _, records := range runs {
		var f Facts
		if json.Unmarshal(records[0].Plan.Facts, &f) != nil {
			continue
		}
		if f.HostKey != nil {
			last = *f.HostKey
			if tried(stepOf(lifecycle.Summarize(records), "power-on")) {
				last.Old = "" // that run may have replaced the key
			}
		}
		last.UUID = cmp.Or(f.UUID, last.UUID)
	}
	return last
}

// checkHostKeySource refuses a source that does not vouch for the node's current key.
func (s *Site) checkHostKeySource(ctx context.Context, node lifecycle.Node, id identity) error {
	refuse := func(problem, advice string) error {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "",
			"%s, so the key of a new installation would be refused; %s, or use the host key source %s", problem, advice, HostKeyFirstBoot)
	}
	if s.HostKeys == HostKeyCA && !id.Certified {
		return refuse("the node has shown no host certificate of a trusted CA", "have its key signed at the first boot")
	}
	if s.HostKeys != HostKeyAnnounced {
		return nil
	}
	keys, err := announcedKeys(ctx, s.BSS, node)
	if err != nil {
		return err
	}
	if len(keys) > 0 && id.Boot != "" {
		_, err = s.inspect(ctx, node, keys)
	}
	if len(keys) == 0 || errors.Is(err, lifecycle.Denied) {
		return refuse("the node has not announced its current host key to BSS", "have the first boot post the key to /phone-home")
	}
	return err
}

func announcedKeys(ctx context.Context, api bss.API, node lifecycle.Node) (keys []string, err error) {
	e, err := api.Get(ctx, node.XName)
	for _, k := range []string{e.CloudInit.PhoneHome.ED25519, e.CloudInit.PhoneHome.ECDSA, e.CloudInit.PhoneHome.RSA} {
		if k = strings.TrimSpace(k); k != "" {
			keys = append(keys, k)
		}
	}
	return keys, err
}

// commandForNewKey returns the inspection of a machine with an unknown host key, or says why no
// such key is acceptable yet. Call it only after the run's power-on.
func (b bootWaiter) commandForNewKey(ctx context.Context) (cmd lifecycle.Command, why string, err error) {
	if !succeeded(ctx, "boot-script") {
		if fetched, err := b.fetchedScript(ctx); err != nil || !fetched {
			return cmd, "a new host key, but the node has not fetched its boot script", err
		}
	}
	cmd = command("ncn.inspect")
	switch b.facts.HostKey.Source {
	case HostKeyFirstBoot:
		cmd.AcceptUnknownHost = true
	case HostKeyAnnounced:
		if cmd.HostKeys, err = announcedKeys(ctx, b.site.BSS, b.facts.Node); len(cmd.HostKeys) == 0 {
			why = "no announced host key yet"
		}
	default:
		why = "no host certificate of a trusted CA yet"
	}
	return cmd, why, err
}

// checkMachine refuses another machine than the plan's.
func (b bootWaiter) checkMachine(id identity) error {
	if err := checkIdentity(b.facts, id); err != nil || !id.NewKey {
		return err
	}
	if want := b.expectedUUID(); want != "" && id.UUID != want {
		return lifecycle.Errorf(lifecycle.Precondition, "ncn.identify", b.facts.Node.Name,
			"the machine with the new host key %s has the DMI UUID %q, and the node had %s; if the board was replaced, %s",
			fingerprint(id.HostKey), id.UUID, want, verifyKeyAdvice)
	}
	return nil
}

func (b bootWaiter) expectedUUID() string { return cmp.Or(b.seen.uuid, b.facts.HostKey.UUID) }

// storeHostKey stores the key of the connection that reported id, and records both fingerprints.
func (b bootWaiter) storeHostKey(ctx context.Context, id identity) error {
	remark := fmt.Sprintf("host key %s, was %s", cmp.Or(fingerprint(id.HostKey), "unknown"), cmp.Or(b.facts.HostKey.Old, "unknown"))
	if b.expectedUUID() == "" {
		remark += "; the DMI UUID was not compared, because no run has seen the node before"
	}
	if id.NewKey {
		keeper, ok := b.site.Exec.(lifecycle.HostKeyKeeper)
		if !ok || id.HostKey == "" {
			return lifecycle.Errorf(lifecycle.Invalid, "ncn.Site", b.facts.Node.Name,
				"Site.Exec does not report or does not store host keys; %s", verifyKeyAdvice)
		}
		if err := lifecycle.CheckLease(ctx); err != nil {
			return err
		}
		if err := keeper.KeepHostKeys(ctx, b.facts.Node, []string{id.HostKey}); err != nil {
			return err
		}
	}
	lifecycle.Remark(ctx, remark)
	return nil
}

// fingerprint returns what ssh-keygen -l prints for a key in authorized_keys form, or "" for no key.
func fingerprint(key string) string {
	fields := strings.Fields(key)
	if len(fields) < 2 {
		return ""
	}
	blob, err := base64.StdEncoding.DecodeString(fields[1])
	if err != nil {
		return ""
	}
	sum := sha256.Sum256(blob)
	return "SHA256:" + base64.RawStdEncoding.EncodeToString(sum[:])
}

package main

import (
	"cmp"
	"context"
	"errors"
	"regexp"
	"strings"

	"github.com/alecthomas/kong"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

// recoveryFlags has the flags for recovering a broken node. Each flag names the nodes it applies
// to.
type recoveryFlags struct {
	Unreachable nodesFlag   `placeholder:"NODE" help:"If this node is unreachable, erase it anyway and restore its last backup."`
	From        backupsFlag `placeholder:"NODE=BACKUP" help:"Backup to restore; 'current' for the node's current files, or 'none'. Default: newest."`
	Disk        disksFlag   `placeholder:"NODE=ID" help:"Disk to erase (netboot only). Default: the root file system's disks."`
	acceptFlags
}

// acceptFlags has the flags of the commands whose operation can have losses.
type acceptFlags struct {
	Accept reasonsFlag `placeholder:"[NODE:]ID=REASON" help:"Accept a loss that --dry-run lists. May be repeated."`

	AcceptShown string `placeholder:"REASON" help:"Accept all losses that the prompt lists. Needs a terminal."`
}

func (f recoveryFlags) isEmpty() bool {
	return len(f.Unreachable)+len(f.From)+len(f.Disk)+len(f.Accept) == 0 && f.AcceptShown == ""
}

// toConsent returns the consent that the flags give, keyed by inventory name. hosts are the
// command's nodes. waive is the value of --waive; only its entries that name a node are used.
func (f recoveryFlags) toConsent(
	ctx context.Context, s *ncn.Site, hosts []string, waive map[string]string,
) (map[string]ncn.Consent, error) {
	if !assignToOnlyNode(f.From, hosts) {
		return nil, lifecycle.Invalid.Errorf(
			"--from %s does not say which node gets the files; specify NODE=BACKUP", f.From[""])
	}
	if !assignToOnlyNode(f.Disk, hosts) {
		return nil, lifecycle.Invalid.Errorf(
			"--disk %s does not say which node has the disk; specify NODE=ID", f.Disk[""][0])
	}

	all := map[string]ncn.Consent{}
	var errs []error
	edit := func(list string, change func(*ncn.Consent)) {
		nodes, err := lifecycle.ExpandHosts(list)
		if err == nil && len(nodes) == 0 {
			err = lifecycle.Invalid.Errorf("a flag has an empty NODE; name the node")
		}
		errs = append(errs, err)
		for _, node := range nodes {
			node = inventoryName(ctx, s, node)
			c := all[node]
			change(&c)
			all[node] = c
		}
	}

	for _, node := range f.Unreachable {
		edit(node, func(c *ncn.Consent) { c.Unreachable = true })
	}
	for node, choice := range f.From {
		edit(node, func(c *ncn.Consent) {
			if c.Backup != "" {
				errs = append(errs, lifecycle.Invalid.Errorf("--from names %s twice; use one backup per node", node))
			}
			c.Backup = choice
		})
	}
	for node, ids := range f.Disk {
		edit(node, func(c *ncn.Consent) { c.Disks = append(c.Disks, ids...) })
	}
	for name, reason := range f.Accept {
		node, id, err := splitLossName(ctx, s, hosts, name)
		if err != nil {
			return nil, err
		}
		edit(node, func(c *ncn.Consent) { c.Accept = withReason(c.Accept, id, reason) })
	}
	for name, reason := range waive {
		if node, check, hasNode := splitWaiverName(name); hasNode {
			edit(node, func(c *ncn.Consent) { c.Waive = withReason(c.Waive, check, reason) })
		}
	}

	if err := cmp.Or(errs...); err != nil {
		return nil, err
	}
	if len(all) == 0 {
		return nil, nil
	}
	return all, nil
}

// splitLossName parses [NODE:]ID. An ID may contain colons too, so NODE is optional only in a
// command for one node. In that case, the prefix counts as NODE only if it names that node.
func splitLossName(ctx context.Context, s *ncn.Site, hosts []string, name string) (node, id string, err error) {
	node, id, hasColon := strings.Cut(name, ":")
	if len(hosts) == 1 {
		if !hasColon || inventoryName(ctx, s, node) != inventoryName(ctx, s, hosts[0]) {
			return hosts[0], name, nil
		}
		return node, id, nil
	}

	named, err := lifecycle.ExpandHosts(node)
	if err == nil {
		_, err = s.Hosts(ctx, named...)
	}
	if !hasColon || errors.Is(err, lifecycle.NotFound) {
		return "", "", lifecycle.Invalid.Errorf("--accept %s does not begin with a node; specify NODE:ID=REASON", name)
	}
	return node, id, err
}

// inventoryName returns a node's name in the inventory. An unknown name is returned unchanged, so
// that the library rejects it.
func inventoryName(ctx context.Context, s *ncn.Site, name string) string {
	if hosts, err := s.Hosts(ctx, name); err == nil && len(hosts) == 1 {
		return hosts[0].Name
	}
	return name
}

func withReason(reasons map[string]string, name, reason string) map[string]string {
	if reasons == nil {
		reasons = map[string]string{}
	}
	reasons[name] = reason
	return reasons
}

// splitWaiverName reads [NODE:]CHECK. The only CHECKs with a colon are test:TITLE and service:UNIT.
func splitWaiverName(name string) (node, check string, hasNode bool) {
	node, check, hasColon := strings.Cut(name, ":")
	return node, check, hasColon && node != "test" && node != "service"
}

// waiversWithoutNode returns the entries of --waive that name no node.
func waiversWithoutNode(waive map[string]string) (rest ncn.Waivers) {
	for name, reason := range waive {
		if _, _, hasNode := splitWaiverName(name); !hasNode {
			rest = withReason(rest, name, reason)
		}
	}
	return rest
}

// reasonsFlag is the value of --accept or --waive: the reasons by name.
type reasonsFlag map[string]string

// nameAndReason splits at the first equals sign that has no backslash before it.
var nameAndReason = regexp.MustCompile(`(?s)^(.*?[^\\])=(.+)$`)

// Decode adds the reason of one flag. Package kong calls it.
func (f *reasonsFlag) Decode(ctx *kong.DecodeContext) error {
	var text string
	if err := ctx.Scan.PopValueInto("name", &text); err != nil {
		return err
	}
	parts := nameAndReason.FindStringSubmatch(text)
	if parts == nil {
		return errors.New("give NAME=REASON or NODE:NAME=REASON")
	}
	*f = withReason(*f, strings.ReplaceAll(parts[1], `\=`, "="), parts[2])
	return nil
}

// nodesFlag is the value of a repeatable flag that takes a node or a range.
type nodesFlag []string

// Decode adds the nodes of one flag. Package kong calls it.
func (f *nodesFlag) Decode(ctx *kong.DecodeContext) error {
	var list string
	if err := ctx.Scan.PopValueInto("node", &list); err != nil {
		return errors.New("name the node")
	}
	nodes, err := lifecycle.ExpandHosts(list)
	if err != nil {
		return err
	}
	if len(nodes) == 0 {
		return errors.New("name the node")
	}
	*f = append(*f, nodes...)
	return nil
}

// backupsFlag is the value of --from, by node. A bare BACKUP has the key "" until the command's
// nodes are known: see assignToOnlyNode.
type backupsFlag map[string]string

// Decode adds the choice of one flag. Package kong calls it.
func (f *backupsFlag) Decode(ctx *kong.DecodeContext) error {
	var text string
	if err := ctx.Scan.PopValueInto("backup", &text); err != nil {
		return err
	}
	node, choice, hasNode := strings.Cut(text, "=")
	if !hasNode {
		node, choice = "", text
	}

	switch {
	case choice == "", hasNode && node == "":
		return errors.New("specify NODE=BACKUP")
	case (*f)[node] != "":
		return errors.New("specify one backup per node")
	}

	if *f == nil {
		*f = backupsFlag{}
	}
	(*f)[node] = choice
	return nil
}

// disksFlag is the value of --disk, by node. A bare ID has the key "" until the command's nodes are
// known: see assignToOnlyNode.
type disksFlag map[string][]string

// Decode adds the disk of one flag. Package kong calls it.
func (f *disksFlag) Decode(ctx *kong.DecodeContext) error {
	var text string
	if err := ctx.Scan.PopValueInto("disk", &text); err != nil {
		return err
	}
	node, id, hasNode := strings.Cut(text, "=")
	if !hasNode {
		node, id = "", text
	}
	hasEmptyNode := hasNode && node == ""
	if id == "" || hasEmptyNode {
		return errors.New("give ID or NODE=ID, where ID is wwn-WWN or serial-SERIAL")
	}

	if *f == nil {
		*f = disksFlag{}
	}
	(*f)[node] = append((*f)[node], id)
	return nil
}

// assignToOnlyNode assigns the value of a flag without a node to the command's only node. It
// returns false if it is unclear which node is meant.
func assignToOnlyNode[T any](byNode map[string]T, hosts []string) bool {
	value, isBare := byNode[""]
	if !isBare {
		return true
	}
	if len(hosts) != 1 || len(byNode) != 1 {
		return false
	}
	delete(byNode, "")
	byNode[hosts[0]] = value
	return true
}

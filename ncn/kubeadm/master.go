package kubeadm

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/nodelist"
	"github.com/ncnkit/lifecycle/ncn"
)

// onOtherMaster calls do on each other master that can create a token, until one call succeeds. do
// receives the output of probe.sh. The error is Unavailable if no master was reachable.
func onOtherMaster(ctx context.Context, t ncn.Task, do func(master ncn.Host, probe response) error) error {
	site := t.Host.Site()
	nodes, err := nodelist.OfRole(ctx, site.Inventory, site.Kube, lifecycle.Master)
	if err != nil {
		return err
	}

	probeAndDo := func(master ncn.Host) error {
		probe, err := probeMaster(ctx, master, t.Node.Role)
		if err != nil {
			return err
		}
		return do(master, probe)
	}

	kind := lifecycle.Unavailable
	var reasons []string
	for _, node := range nodes {
		if node.Name == t.Node.Name {
			continue
		}
		err := probeAndDo(site.Host(node.Name))
		if err == nil {
			return nil
		}
		if ctx.Err() != nil || lifecycle.CheckLease(ctx) != nil {
			return err
		}
		if !errors.Is(err, lifecycle.Unavailable) {
			kind = lifecycle.Precondition
		}
		reasons = append(reasons, node.Name+": "+err.Error())
	}

	if len(reasons) == 0 {
		return lifecycle.Precondition.Errorf(
			"%s needs another master to rejoin the cluster; add the other masters to the inventory", t.Node.Name)
	}
	return kind.Errorf("%s cannot rejoin the cluster, because no other master is usable (%s); repair one of them",
		t.Node.Name, strings.Join(reasons, "; "))
}

// awaitMaster retries call, which uses onOtherMaster, for up to masterTimeout. An API server can be
// down for minutes, and the node has already been erased, so waiting is better than failing.
func awaitMaster(ctx context.Context, t ncn.Task, call func(context.Context) error) error {
	return lifecycle.Wait(ctx, "a working master", pollInterval(t), masterTimeout,
		func(ctx context.Context) (bool, string, error) {
			err := call(ctx)
			if lifecycle.KindOf(err) == lifecycle.Precondition || lifecycle.KindOf(err) == lifecycle.Unavailable {
				return false, err.Error(), lifecycle.SafePoint(ctx)
			}
			return err == nil, "", err
		})
}

func probeMaster(ctx context.Context, master ncn.Host, role lifecycle.Role) (response, error) {
	probe, err := query(ctx, master, scripts.Command("kubeadm.probe", string(role)))
	if err != nil {
		return nil, err
	}

	var minor int
	if _, err := fmt.Sscanf(probe.last("version"), "v1.%d", &minor); err != nil || minor < 31 {
		return nil, lifecycle.Precondition.Errorf("its kubeadm is %.50q, but must be 1.31 or later",
			probe.last("version"))
	}
	return probe, nil
}

// checkEndpoints blocks the rebuild of a master if the cluster's API endpoint points only at that
// master, because the reinstalled node could not reach the API server to join.
func checkEndpoints(ctx context.Context, t ncn.Task, s settings, probe response) error {
	if len(probe["controlPlaneEndpoint"]) == 0 {
		return lifecycle.Precondition.Errorf("the ConfigMap kubeadm-config has no controlPlaneEndpoint, " +
			"so kubeadm cannot join a master")
	}

	node, err := t.Host.Site().Kube.Node(ctx, t.Node.Name)
	if ignoreNotFound(err) != nil {
		return err
	}
	sshHost, _, err := net.SplitHostPort(t.Node.Addr)
	if err != nil {
		sshHost = t.Node.Addr
	}
	own := append(strings.Split(s.NodeIP, ","), t.Node.Name, sshHost, node.Address, s.APIServer.Addr().String())
	isOwn := func(host string) bool {
		return slices.ContainsFunc(own, func(o string) bool { return strings.EqualFold(o, host) })
	}
	isOther := func(host string) bool { return !isOwn(host) }

	for _, source := range []string{"controlPlaneEndpoint", "cluster-info", "admin.conf"} {
		if len(probe[source]) == 0 {
			continue
		}
		host, addresses := probe[source][0], probe[source][1:]
		hasOnlyOwnAddresses := len(addresses) > 0 && !slices.ContainsFunc(addresses, isOther)
		if isOwn(host) || hasOnlyOwnAddresses {
			return lifecycle.Precondition.Errorf("%s names %s, which is the node itself rather than an address that "+
				"all masters share", source, host)
		}
	}
	return nil
}

// Patterns for a bootstrap token and a certificate key.
const (
	tokenPattern = `[a-z0-9]{6}\.[a-z0-9]{16}`
	keyPattern   = `[0-9a-f]{64}`
)

// invitation is what a node needs for one join.
type invitation struct {
	endpoint              string
	caHashes              []string
	token, certificateKey lifecycle.Secret
}

func invite(ctx context.Context, t ncn.Task) (inv invitation, err error) {
	err = onOtherMaster(ctx, t, func(master ncn.Host, _ response) error {
		out, err := run(ctx, master, scripts.Command("kubeadm.token", t.Node.Name, string(t.Node.Role)))
		if err != nil {
			return err
		}
		inv, err = parseInvitation(out, t.Node.Role)
		return err
	})
	return inv, err
}

// parseInvitation parses the output of token.sh. The output is secret, so errors must not quote it.
func parseInvitation(out response, role lifecycle.Role) (invitation, error) {
	joinCommand := regexp.MustCompile(`^join (\S+) --token (` + tokenPattern + `)` +
		`((?: --discovery-token-ca-cert-hash sha256:[0-9a-f]{64})+)$`)
	match := joinCommand.FindStringSubmatch(strings.Join(out["kubeadm"], " "))
	if match == nil {
		return invitation{}, lifecycle.Internal.Errorf("kubeadm printed no join command with a token and a CA hash")
	}

	inv := invitation{
		endpoint: match[1], token: lifecycle.NewSecret(match[2]),
		caHashes: strings.Split(match[3], " --discovery-token-ca-cert-hash ")[1:],
	}
	if role != lifecycle.Master {
		return inv, nil
	}

	key := out.last("certificate-key")
	if !regexp.MustCompile("^" + keyPattern + "$").MatchString(key) {
		return invitation{}, lifecycle.Internal.Errorf("kubeadm printed no certificate key")
	}
	inv.certificateKey = lifecycle.NewSecret(key)
	return inv, nil
}

// revoke deletes the node's tokens, including any that an earlier owner left behind when it died.
func revoke(ctx context.Context, t ncn.Task) error {
	return onOtherMaster(ctx, t, func(master ncn.Host, _ response) error {
		_, err := run(ctx, master, scripts.Command("kubeadm.revoke", t.Node.Name, string(t.Node.Role)))
		return err
	})
}

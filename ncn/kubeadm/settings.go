package kubeadm

import (
	"context"
	"encoding/json"
	"errors"
	"net/netip"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// settings preserve a node's identity across a reinstallation. They are stored as JSON in the
// journal and in backups.
type settings struct {
	NodeIP        string         `json:"nodeIP,omitempty"`
	ProviderID    string         `json:"providerID,omitempty"`
	CloudProvider string         `json:"cloudProvider,omitempty"`
	CRISocket     string         `json:"criSocket,omitempty"`
	APIServer     netip.AddrPort `json:"apiServer,omitzero"`
	OtherFlags    []string       `json:"otherFlags,omitempty"` // the names of flags that are not kept
}

func (s settings) hasIdentity() bool {
	return s.NodeIP != "" || s.ProviderID != "" || s.CloudProvider != "" || s.APIServer.IsValid()
}

type note struct {
	Settings *settings `json:"kubeadm"`
}

// Note returns the node's addresses for storing in its backups, so that a job can find them after
// the old OS installation is gone. Use it as the [ncn.Platform].Note of a site that uses [Join].
// The result is a JSON object with the single key "kubeadm"; a site's own function may add other
// keys.
func Note(ctx context.Context, t ncn.Task) (json.RawMessage, error) {
	s, err := readSettings(ctx, t)
	if err != nil {
		return nil, err
	}
	return json.Marshal(note{&s})
}

// readSettings reads the settings from the backup's note if there is one. Otherwise it reads them
// from the node, or from the cluster if the node is unreachable or has not joined.
func readSettings(ctx context.Context, t ncn.Task) (settings, error) {
	var noted note
	if json.Unmarshal(t.Outline.Note, &noted) == nil && noted.Settings != nil {
		return *noted.Settings, nil
	}
	if !t.Outline.Reachable {
		return readSettingsFromCluster(ctx, t)
	}

	out, err := query(ctx, t.Host, scripts.Command("kubeadm.settings"))
	if err != nil {
		return settings{}, err
	}
	if out.last("joined") != "yes" {
		return readSettingsFromCluster(ctx, t)
	}

	s := settings{
		NodeIP: out.last("node-ip"), ProviderID: out.last("provider-id"), CloudProvider: out.last("cloud-provider"),
		CRISocket: out.last("container-runtime-endpoint"), OtherFlags: out["other-flag"],
	}
	s.APIServer, err = parseAPIServer(t, out.last("advertise"))
	return s, err
}

// advertiseKey is the annotation that kubeadm sets on an API server pod.
const advertiseKey = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint"

func readSettingsFromCluster(ctx context.Context, t ncn.Task) (s settings, err error) {
	api := t.Host.Site().Kube
	if api == nil {
		return s, errNoKube()
	}
	node, err := api.Node(ctx, t.Node.Name)
	if err != nil {
		return s, ignoreNotFound(err)
	}
	s.NodeIP = node.Address
	if t.Node.Role != lifecycle.Master {
		return s, nil
	}

	list, err := api.Pods(ctx, kube.PodQuery{Namespace: "kube-system", Node: t.Node.Name})
	if err != nil {
		return s, err
	}
	for _, pod := range list.Pods {
		if pod.Name == "kube-apiserver-"+t.Node.Name {
			s.APIServer, err = parseAPIServer(t, pod.Annotations[advertiseKey])
		}
	}
	return s, err
}

func parseAPIServer(t ncn.Task, text string) (netip.AddrPort, error) {
	if text == "" {
		return netip.AddrPort{}, nil
	}
	address, err := netip.ParseAddrPort(text)
	if err != nil {
		return address, lifecycle.Precondition.Errorf(
			"the API server of %s advertises %.100q, which is not an address "+
				"with a port; correct the annotation %s in its manifest",
			t.Node.Name, text, advertiseKey)
	}
	return address, nil
}

func ignoreNotFound(err error) error {
	if errors.Is(err, lifecycle.NotFound) {
		return nil
	}
	return err
}

func errNoKube() error { return lifecycle.Invalid.Errorf("Site.Kube is nil; set it") }

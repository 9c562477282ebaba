package kubeadm

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
)

type object = map[string]any

// masterJoinTimeout limits each of kubeadm's waits. By default, kubeadm gives up if the new etcd
// member is not in sync after two minutes.
const masterJoinTimeout = 10 * time.Minute

// configuration returns the kubeadm JoinConfiguration as one line. It contains secrets.
func (j join) configuration(inv invitation, hasSocket bool) []byte {
	// Use the kubelet flag, because nodeRegistration.taints is applied to a master only at the end
	// of its join.
	flags := []object{{"name": "register-with-taints", "value": ncn.UnverifiedTaint + ":NoSchedule"}}
	addFlag := func(name, value string) {
		if value != "" {
			flags = append(flags, object{"name": name, "value": value})
		}
	}
	addFlag("node-ip", j.NodeIP)
	addFlag("provider-id", j.ProviderID)
	addFlag("cloud-provider", j.CloudProvider)

	registration := object{"name": j.task.Node.Name, "kubeletExtraArgs": flags}
	if len(j.task.Outline.Labels) > 0 { // the run restores the old taints, so kubeadm must not add any
		registration["taints"] = []object{}
	}
	if hasSocket {
		registration["criSocket"] = j.CRISocket
	}
	if len(j.cfg.IgnorePreflightErrors) > 0 {
		registration["ignorePreflightErrors"] = j.cfg.IgnorePreflightErrors
	}

	config := object{
		"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "JoinConfiguration", "nodeRegistration": registration,
		"discovery": object{"bootstrapToken": object{
			"apiServerEndpoint": inv.endpoint, "token": inv.token.Reveal(), "caCertHashes": inv.caHashes,
		}},
	}
	if j.task.Node.Role == lifecycle.Master {
		config["controlPlane"] = object{
			"certificateKey": inv.certificateKey.Reveal(), "localAPIEndpoint": j.localAPIEndpoint(),
		}
		timeout := fmt.Sprintf("%.0fm", masterJoinTimeout.Minutes())
		config["timeouts"] = object{
			"etcdAPICall": timeout, "tlsBootstrap": timeout, "controlPlaneComponentHealthCheck": timeout,
		}
	}
	line, _ := json.Marshal(config) // strings and numbers cannot fail
	return append(line, '\n')
}

// localAPIEndpoint returns the API server's address, or an empty object to let kubeadm choose one
// from the default route.
func (s settings) localAPIEndpoint() object {
	if s.APIServer.IsValid() {
		return object{"advertiseAddress": s.APIServer.Addr(), "bindPort": s.APIServer.Port()}
	}
	first, _, _ := strings.Cut(s.NodeIP, ",")
	if address, err := netip.ParseAddr(first); err == nil && address.IsGlobalUnicast() {
		return object{"advertiseAddress": address}
	}
	return object{}
}

package fakehttp

import (
	"fmt"
	"net/http"
	"strings"
)

// handleListEthernetInterfaces serves GET /Inventory/EthernetInterfaces, in the form of
// OpenCHAMI/smd v2.19.3. Each compute node has one interface; the node with NID 1 has the address
// 10.100.0.1.
func (s *server) handleListEthernetInterfaces(w http.ResponseWriter, _ *http.Request) {
	all := []map[string]any{}
	for i, xname := range s.Cluster.Compute().Nodes() {
		high, low := (i+1)/256, (i+1)%256
		mac := fmt.Sprintf("02:00:00:64:%02x:%02x", high, low)
		all = append(all, map[string]any{
			"ID": strings.ReplaceAll(mac, ":", ""), "Description": "", "MACAddress": mac, "ComponentID": xname,
			"Type": "Node", "IPAddresses": []map[string]string{{"IPAddress": fmt.Sprintf("10.100.%d.%d", high, low)}},
		})
	}
	writeJSON(w, all)
}

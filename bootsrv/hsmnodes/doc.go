// Package hsmnodes reads the list of nodes for package bootsrv from the hardware state manager
// (Cray-HPE/hms-smd and OpenCHAMI/smd, HTTP API version 2), so that several servers share one list.
//
//	nodes := hsmnodes.New(hsmnodes.Config{
//		URL: "https://api-gw-service-nmn.local/apis/smd/hsm/v2", HTTP: client, Tokens: tokens,
//		Groups: []bootsrv.Group{{Name: "Compute", Attributes: map[string]string{"_ignition": "compute.ign"}}},
//		Overlay: func(c hsmnodes.Component, n *bootsrv.Node) bool {
//			n.Groups = []string{c.Role}
//			return c.Role == "Compute"
//		},
//	})
//	go nodes.Run(ctx, time.Minute)
//
// The service provides the nodes, and their architectures, MAC and IP addresses (GET
// /State/Components and /Inventory/EthernetInterfaces). Attributes come from Overlay and Groups.
// The default name and UID of a node are its xname; Overlay can change them.
//
// While the service is failing, the nodes from the last successful load stay in use.
package hsmnodes

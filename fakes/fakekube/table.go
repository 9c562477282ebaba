package fakekube

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/ncnkit/lifecycle/internal/fakemodel/kubemodel"
	"github.com/ncnkit/lifecycle/kube"
)

// buildTable returns objects as a Table, like the API server for kubectl get (Kubernetes API
// concepts, "Receiving resources as Tables").
func (c *codec) buildTable(req *request, list []kubemodel.AnyObject) (*metav1.Table, error) {
	table := &metav1.Table{
		TypeMeta:          metav1.TypeMeta{Kind: "Table", APIVersion: "meta.k8s.io/v1"},
		ColumnDefinitions: tableColumns(req.kind),
		Rows:              []metav1.TableRow{},
	}

	for _, o := range list {
		row := metav1.TableRow{Cells: c.tableCells(o)}
		var err error
		switch req.query.Get("includeObject") {
		case "None":
		case "Object":
			row.Object.Raw, err = c.encodeObject(o)
		default:
			row.Object, err = partialObjectMetadata(o)
		}
		if err != nil {
			return nil, err
		}
		table.Rows = append(table.Rows, row)
	}
	return table, nil
}

// encodeTableRow renders one object of a watch. Only the first row has the column definitions.
func (c *codec) encodeTableRow(req *request, o kubemodel.AnyObject, isFirst bool) ([]byte, error) {
	table, err := c.buildTable(req, []kubemodel.AnyObject{o})
	if err != nil {
		return nil, err
	}

	if !isFirst {
		table.ColumnDefinitions = nil
	}
	table.ResourceVersion = o.Meta().Version
	return marshalJSON(table)
}

func partialObjectMetadata(o kubemodel.AnyObject) (runtime.RawExtension, error) {
	raw, err := marshalJSON(metav1.PartialObjectMetadata{
		TypeMeta:   metav1.TypeMeta{Kind: "PartialObjectMetadata", APIVersion: "meta.k8s.io/v1"},
		ObjectMeta: toAPIObjectMeta(o.Meta(), 0),
	})
	return runtime.RawExtension{Raw: raw}, err
}

// tableColumns returns the columns of a kind, with the API server's names. Names with an asterisk
// are for -o wide.
func tableColumns(kind kubemodel.APIResource) []metav1.TableColumnDefinition {
	names := []string{"Name", "Age"}
	switch kind.Resource {
	case "nodes":
		names = []string{
			"Name", "Status", "Roles", "Age", "Version", "Internal-IP*", "External-IP*", "OS-Image*", "Kernel-Version*",
			"Container-Runtime*",
		}
	case "pods":
		names = []string{
			"Name", "Ready", "Status", "Restarts", "Age", "IP*", "Node*", "Nominated Node*", "Readiness Gates*",
		}
	case "poddisruptionbudgets":
		names = []string{"Name", "Min Available", "Max Unavailable", "Allowed Disruptions", "Age"}
	case "configmaps":
		names = []string{"Name", "Data", "Age"}
	case "secrets":
		names = []string{"Name", "Type", "Data", "Age"}
	}

	definitions := make([]metav1.TableColumnDefinition, 0, len(names))
	for _, name := range names {
		d := metav1.TableColumnDefinition{Name: strings.TrimSuffix(name, "*"), Type: "string"}
		if name != d.Name {
			d.Priority = 1
		}
		if name == "Name" {
			d.Format = "name"
		}
		definitions = append(definitions, d)
	}
	return definitions
}

func (c *codec) tableCells(o kubemodel.AnyObject) []any {
	m := o.Meta()
	switch {
	case o.Node != nil:
		return c.nodeCells(*o.Node)
	case o.Pod != nil:
		return podCells(*o.Pod)
	case o.Budget != nil:
		return []any{
			m.Name, orNA(o.Budget.MinAvailable), orNA(o.Budget.MaxUnavailable), strconv.Itoa(o.Budget.Allowed),
			formatAge(m.Created),
		}
	}

	switch o.Resource {
	case "configmaps":
		return []any{m.Name, strconv.Itoa(countDataEntries(o.Object.JSON)), formatAge(m.Created)}
	case "secrets":
		return []any{
			m.Name, jsonStringField(o.Object.JSON, "type"), strconv.Itoa(countDataEntries(o.Object.JSON)),
			formatAge(m.Created),
		}
	}
	return []any{m.Name, formatAge(m.Created)}
}

func (c *codec) nodeCells(n kube.Node) []any {
	status := toAPINode(n, c.nodeAddrs[n.Name]).Status
	address := "<none>"
	if len(status.Addresses) > 0 {
		address = status.Addresses[0].Address
	}

	info := status.NodeInfo
	return []any{
		n.Name, formatNodeStatus(n), formatNodeRoles(n.Labels), formatAge(n.Created), info.KubeletVersion,
		address, "<none>", info.OSImage, info.KernelVersion, info.ContainerRuntimeVersion,
	}
}

func podCells(p kube.Pod) []any {
	ready := 0
	for _, c := range p.Containers {
		if c.Ready {
			ready++
		}
	}
	ip, node := "<none>", "<none>"
	if p.Node != "" {
		ip, node = generatePodIP(p), p.Node
	}

	return []any{
		p.Name, fmt.Sprintf("%d/%d", ready, len(p.Containers)), formatPodStatus(p), fmt.Sprint(p.Restarts),
		formatAge(p.Created), ip, node, "<none>", "<none>",
	}
}

func formatNodeStatus(n kube.Node) string {
	status := "Unknown"
	for _, c := range n.Conditions {
		if c.Type == "Ready" {
			status = "NotReady"
			if c.Status == "True" {
				status = "Ready"
			}
		}
	}
	if n.Unschedulable {
		status += ",SchedulingDisabled"
	}
	return status
}

func formatNodeRoles(labels map[string]string) string {
	var names []string
	for label := range labels {
		if role, ok := strings.CutPrefix(label, "node-role.kubernetes.io/"); ok && role != "" {
			names = append(names, role)
		}
	}
	if len(names) == 0 {
		return "<none>"
	}
	slices.Sort(names)
	return strings.Join(names, ",")
}

func formatPodStatus(p kube.Pod) string {
	switch {
	case !p.Deleting.IsZero():
		return "Terminating"
	case p.Phase == kube.Succeeded:
		return "Completed"
	case p.Phase == kube.Failed:
		return "Error"
	case p.Phase == kube.Pending && p.Node != "":
		return "ContainerCreating"
	}
	return string(p.Phase)
}

// countDataEntries is the number of entries of a config map or a secret.
func countDataEntries(object json.RawMessage) int {
	var o struct {
		Data       map[string]json.RawMessage `json:"data"`
		BinaryData map[string]json.RawMessage `json:"binaryData"`
	}
	_ = json.Unmarshal(object, &o)
	return len(o.Data) + len(o.BinaryData)
}

func formatAge(created time.Time) string {
	if created.IsZero() {
		return "<unknown>"
	}
	return duration.HumanDuration(time.Since(created))
}

func orNA(text string) string {
	if text == "" {
		return "N/A"
	}
	return text
}

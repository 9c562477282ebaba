// Package wirelog has the protocol details in the lab's event log, wire.jsonl.
package wirelog

import (
	"bytes"
	"encoding/json"
	"os"

	"github.com/ncnkit/lifecycle"
)

// Details is the part of a line that depends on its source. At most one field is set.
type Details struct {
	SSH     *SSHDetail     `json:"ssh,omitempty"`
	HTTP    *HTTPDetail    `json:"http,omitempty"` // also for Kubernetes and S3
	IPMI    *IPMIDetail    `json:"ipmi,omitempty"`
	Redfish *RedfishDetail `json:"redfish,omitempty"`
	Cluster *ClusterDetail `json:"cluster,omitempty"`
}

// ClusterDetail reports how many more masters etcd can lose, and how many more storage nodes Ceph
// can lose. A negative number means that the service has failed.
type ClusterDetail struct {
	Masters int `json:"masters"`
	Storage int `json:"storage"`
}

// SSHDetail describes an SSH connection, or a command on it.
type SSHDetail struct {
	Remote string `json:"remote"` // address of the client

	User     string `json:"user,omitempty"`     // for a login
	Key      string `json:"key,omitempty"`      // for a login: fingerprint of the client's key
	Accepted bool   `json:"accepted,omitempty"` // for a login

	SHA256    string `json:"sha256,omitempty"`    // hash of the command's text, in hex
	FirstLine string `json:"firstLine,omitempty"` // first line of the command's text
	Command   string `json:"command,omitempty"`   // name of a known script, such as "ncn.inspect"

	Exit *Exit `json:"exit,omitempty"` // set when a command has exited
}

// Exit is how a command ended.
type Exit struct {
	Status int   `json:"status"` // -1 when the connection was cut before the exit status was sent
	In     int64 `json:"in"`     // bytes of standard input, output and error
	Out    int64 `json:"out"`
	Err    int64 `json:"err"`
}

// HTTPDetail describes a request and its response.
type HTTPDetail struct {
	Method string          `json:"method"`
	Path   string          `json:"path"` // with the query
	Status int             `json:"status"`
	Body   json.RawMessage `json:"body,omitempty"` // for writes to BSS, CPS or Kubernetes
}

// IPMIDetail describes an event at a BMC that speaks IPMI.
type IPMIDetail struct {
	BMC    string `json:"bmc"` // its xname
	User   string `json:"user,omitempty"`
	Suite  int    `json:"suite,omitempty"`  // cipher suite (IPMI v2.0, table 22-20)
	Action string `json:"action,omitempty"` // set for a chassis command
	Param  int    `json:"param,omitempty"`  // number of a boot option (IPMI v2.0, table 28-14)
	Data   string `json:"data,omitempty"`   // value of a boot option, in hex
	Code   int    `json:"code"`             // completion code of the response; 0 is success
	Lost   bool   `json:"lost,omitempty"`   // no response was sent
}

// RedfishDetail describes a request to a BMC and its response.
type RedfishDetail struct {
	BMC    string `json:"bmc"` // its xname
	User   string `json:"user,omitempty"`
	Method string `json:"method"`
	Path   string `json:"path"`
	Reset  string `json:"reset,omitempty"` // ResetType of a reset
	Boot   string `json:"boot,omitempty"`  // body of a boot override
	Status int    `json:"status"`
	Lost   bool   `json:"lost,omitempty"` // no response was sent
}

// Read decodes each complete line of a log.
func Read[Event any](path string) ([]Event, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	var events []Event
	for line := range bytes.Lines(text) {
		if !bytes.HasSuffix(line, []byte("\n")) {
			break
		}
		var e Event
		if err := json.Unmarshal(line, &e); err != nil {
			return nil, lifecycle.Invalid.Errorf("line %d of %s is not an event: %w", len(events)+1, path, err)
		}
		events = append(events, e)
	}
	return events, nil
}

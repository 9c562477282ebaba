package membss

import (
	"github.com/ncnkit/lifecycle"
)

// BootParams is the body of /boot/v1/bootparameters in both directions (hms-bss, pkg/bssTypes).
type BootParams struct {
	Hosts     []string  `json:"hosts,omitempty"`
	MACs      []string  `json:"macs,omitempty"`
	NIDs      []int32   `json:"nids,omitempty"`
	Params    string    `json:"params,omitempty"`
	Kernel    string    `json:"kernel,omitempty"`
	Initrd    string    `json:"initrd,omitempty"`
	CloudInit CloudInit `json:"cloud-init"`
}

// CloudInit is the cloud-init part of [BootParams]. All fields are printed; missing ones are null.
type CloudInit struct {
	MetaData  map[string]any `json:"meta-data"`
	UserData  map[string]any `json:"user-data"`
	PhoneHome PhoneHome      `json:"phone-home"`
}

// PhoneHome is a node's phone-home message. All fields except ED25519 are printed even if empty.
type PhoneHome struct {
	DSA        string `json:"pub_key_dsa"`
	RSA        string `json:"pub_key_rsa"`
	ECDSA      string `json:"pub_key_ecdsa"`
	ED25519    string `json:"pub_key_ed25519,omitempty"`
	InstanceID string `json:"instance_id"`
	Hostname   string `json:"hostname"`
	FQDN       string `json:"fqdn"`
}

// BootData is a host's entry, with the parameters of its images.
type BootData struct {
	BootParams
	KernelParams string // image-level parameters of the kernel
	InitrdParams string // and of the initrd
	Token        string // the referral token
}

// CommandLine returns the parameters of the host, of its kernel and of its initrd, in this order.
func (d BootData) CommandLine() string {
	line := d.Params
	for _, more := range []string{d.KernelParams, d.InitrdParams} {
		if more != "" {
			line += " " + more
		}
	}
	return line
}

// EndpointAccess is an entry of the endpoint history.
type EndpointAccess struct {
	Name      string `json:"name"`
	Endpoint  string `json:"endpoint"`
	LastEpoch int64  `json:"last_epoch"` // Unix seconds
}

// Error is an error response of the boot script service, with the service's text. Other errors of
// fakeaccess.BootStore are injected faults.
type Error struct {
	Kind   lifecycle.Kind
	Detail string
}

// Error returns the service's text.
func (e *Error) Error() string { return e.Detail }

// Unwrap returns the kind.
func (e *Error) Unwrap() error { return e.Kind }

package boot

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn/internal/machine"
	"github.com/ncnkit/lifecycle/power/redfish"
)

// redfishState is a BMC that always shows this PowerState.
type redfishState string

func (state redfishState) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set("Content-Type", "application/json")
	switch r.URL.Path {
	case "/redfish/v1/":
		fmt.Fprint(w, `{"Systems": {"@odata.id": "/redfish/v1/Systems"}}`)
	case "/redfish/v1/Systems":
		fmt.Fprint(w, `{"Members": [{"@odata.id": "/redfish/v1/Systems/1"}]}`)
	case "/redfish/v1/Systems/1":
		fmt.Fprintf(w, `{"PowerState": %q}`, state)
	default:
		w.WriteHeader(http.StatusNotFound)
	}
	return w.Result(), nil
}

func TestPowerOnIsNotDoneWhileTheNodeIsPoweringOff(t *testing.T) {
	for state, want := range map[redfishState]bool{"On": true, "Off": false, "PoweringOff": false} {
		t.Run(string(state), func(t *testing.T) {
			ctl := redfish.New(redfish.Config{
				HTTP: &http.Client{Transport: state},
				Credentials: lifecycle.StaticCredentials{
					"bmc/bmc1.example": {Username: "root", Password: lifecycle.NewSecret("example-password")},
				},
			})
			defer ctl.Close()
			node := machine.Machine{Node: lifecycle.Node{Name: "n1", BMC: "bmc1.example"}}
			restart := Restart{Machine: node, BMC: BMC{Power: ctl, Machine: node}}

			isDone, err := restart.PowerOnStep(nil).Done(t.Context())

			require.Equal(t, want, isDone, "%v", err)
			require.True(t, err == nil || lifecycle.KindOf(err).Temporary(), "%v", err)
		})
	}
}

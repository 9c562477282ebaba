// Package labtest gives the tests of this module the parts of a lab that are not in its Go API.
package labtest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/ncnkit/lifecycle/fakes/lab"
	"github.com/ncnkit/lifecycle/internal/fakemodel/wirelog"
)

// Event is an event with the details of its request.
type Event struct {
	lab.Event
	wirelog.Details
}

// ReadEvents is like [lab.ReadEvents], but keeps the details.
func ReadEvents(path string) ([]Event, error) { return wirelog.Read[Event](path) }

// InjectFault sends a fault, as JSON, to the lab's control endpoint.
func InjectFault(ctx context.Context, l *lab.Lab, fault string) error {
	base, err := os.ReadFile(filepath.Join(filepath.Dir(l.EventsFile()), "control-url"))
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	url := strings.TrimSpace(string(base)) + "/lab/fault"
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(fault))
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()

	if response.StatusCode != http.StatusNoContent {
		refusal, _ := io.ReadAll(response.Body)
		return fmt.Errorf("the lab refused the fault: %s", refusal)
	}
	return nil
}

package api

import (
	"errors"
	"fmt"

	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/ncn"
)

// OutageList is the cluster's record of outages: see [ncn.Site.Outages].
type OutageList struct {
	Outages []ncn.OutageEntry `json:"outages"`
}

func (s *Server) listOutages(c *apiCall, _ none) (OutageList, error) {
	list := OutageList{Outages: []ncn.OutageEntry{}}
	if s.Site.Kube == nil {
		return list, nil
	}
	entries, err := s.Site.Outages(c.Context())
	list.Outages = append(list.Outages, entries...)
	return list, maskAuthErrorAsInternal(err)
}

// errorWithWayOut returns a job's error. A refusal for other outages names the routes that help.
func (s *Server) errorWithWayOut(status job.Status) error {
	err := status.Err()
	if errors.As(err, new(*ncn.OutageLimitError)) {
		return fmt.Errorf("%w; see GET %s/outages, and the advice in GET %[2]s/jobs/%s/detail",
			err, s.BasePath, status.ID)
	}
	return err
}

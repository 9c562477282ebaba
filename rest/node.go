package rest

import "github.com/ncnkit/lifecycle/ncn"

func (s *Server) getNodeState(c *apiCall, _ none) (ncn.NodeState, error) {
	states, err := s.Site.NodeStates(c.Context(), c.PathValue("host"))
	if err != nil {
		return ncn.NodeState{}, maskAuthErrorAsInternal(err)
	}
	return states[0], nil
}

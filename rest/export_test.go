package rest

// Route and Contracts let tests visit every route.
type Route = route

func (s *Server) Contracts() []contract { return s.contracts() }

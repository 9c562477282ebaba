package randid

import "uuid"

// UUID returns a random UUID (RFC 9562, version 4).
func UUID() string { return uuid.NewV4().String() }

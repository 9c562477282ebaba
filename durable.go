package lifecycle

// DurableError is an error that the journal stores with its type and fields, so that [errors.As]
// and [errors.Is] find it in a job's result even if another process ran the job. For any other
// error, the journal stores only the text and the kind.
//
// The fields must survive a round trip through JSON. Every reader of the job sees them, so they
// must contain no secrets. Keep a wrapped error in a field Err with the tag `json:"-"`: that field
// is restored with its text, its kinds and its own durable errors.
type DurableError interface {
	error
	// ErrorType returns a unique name that never changes, such as "ncn.ConsentError". ErrorType
	// must work on the zero value.
	ErrorType() string
}

// Sentinel is a [DurableError] without fields. Use it in place of [errors.New] for an error that
// callers find with [errors.Is]. Its text identifies it in the journal, so keep the text short and
// never change it; put explanations into the error that wraps it.
type Sentinel string

func (s Sentinel) Error() string { return string(s) }

// ErrorType implements [DurableError].
func (Sentinel) ErrorType() string { return "lifecycle.Sentinel" }

package lifecycle

// DurableError is an error that the journal keeps with its type and fields. [errors.As] and
// [errors.Is] then find the error in the result of a job, whichever process has run the job. Of
// other errors, the journal keeps the text and the kind.
//
// The fields must survive a round trip through JSON. Every reader of the job sees them, so they
// must contain no secrets. Keep a wrapped error in a field Err with the tag `json:"-"`: that field
// gets back its text, its kinds and its own durable errors.
type DurableError interface {
	error
	// ErrorType returns a unique name that never changes, such as "ncn.ConsentError". ErrorType
	// must work on the zero value.
	ErrorType() string
}

// Sentinel is a [DurableError] without fields. Use it in place of [errors.New] for an error that
// callers find with [errors.Is].
type Sentinel string

func (s Sentinel) Error() string { return string(s) }

// ErrorType implements [DurableError].
func (Sentinel) ErrorType() string { return "lifecycle.Sentinel" }

package memkube

import "time"

// JobAdmin is the part of [Admin] for Kubernetes Jobs.
type JobAdmin interface {
	// AddJob adds a Job whose pods have just started.
	AddJob(j Job)

	// JobStatus returns the status of a Job that AddJob has added, or else the zero value.
	JobStatus(namespace, name string) JobStatus
}

// Job describes a Job, for [JobAdmin.AddJob]. A pod that is evicted or deleted counts as failed.
// It is replaced at once, and starts its work again, unless the Job has then failed.
type Job struct {
	Namespace, Name string
	On              []string          // the nodes of the first pods; as many pods must succeed
	Takes           time.Duration     // how long a pod runs until it succeeds; 0 means forever
	Annotations     map[string]string // pod annotations
	BackoffLimit    *int              // the number of pods that may fail; nil means 6
	// IgnoresDisruptions gives the Job a podFailurePolicy that ignores the condition
	// DisruptionTarget, so that evicted pods do not count as failed.
	IgnoresDisruptions bool
}

// JobStatus counts the pods of a [Job].
type JobStatus struct {
	Active, Succeeded, Failed int
	HasFailed                 bool // more pods have failed than the Job's BackoffLimit allows
}
